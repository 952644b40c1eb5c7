package client

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	lines "unibus.internal/bus/line"
	"unibus.internal/bus/sig"
)

const (
	// A Conn opens a line after wireAfter messages, with less than wireGap between two.
	wireAfter, wireGap = 16, time.Second
	// wireSilence is how long the node may be silent while a message waits for its answer.
	// Then the subjects serve until it speaks again. After wireDead the line is given up: on a
	// busy machine new lines would add to the load.
	wireSilence, wireDead = 500 * time.Millisecond, 5 * time.Second
	// wireStagger is how long one address may take before the next one is tried beside it.
	wireStagger = 150 * time.Millisecond
	// wireIdle is the time after which an unused line ends.
	wireIdle = time.Minute
	// wireBytes is how much may wait for a node that does not read.
	wireBytes = 1 << 20
	// The pause after a line has failed doubles from wirePause to wireLongest, until one has
	// lived for wireProven.
	wirePause, wireLongest, wireProven = time.Second, time.Minute, 10 * time.Second
	// wireNever is the pause if no address of the API leads to the node, or if it is too old.
	wireNever = 5 * time.Minute
)

// errWireLost means that a line has ended, or is silent. The message may be stored.
var errWireLost = errors.New("the line to the node is silent")

// errNoWire means that an address of the API cannot have a line to the node: it leads to
// another one or to an old one, something there ends TLS, or the user may write nowhere.
var errNoWire = errors.New("no line from there")

// wires are the lines of a Conn to recorders: see package line. They are only a faster way
// for the first attempt of a message. Whatever goes wrong there, the next attempt goes over
// the subjects, with the same message id, and decides.
type wires struct {
	conn *Conn

	mu      sync.Mutex
	open    map[string]*wire // by the name of the node
	at      map[string]int   // the address of a node, as an index in the URLs of the API
	pauses  map[string]pause
	opening bool
	last    time.Time // when a message was sent; row counts those in quick succession
	row     int
}

// pause is the time until which no line to a node is opened.
type pause struct {
	until  time.Time
	length time.Duration
}

func newWires(c *Conn) *wires {
	return &wires{conn: c, open: map[string]*wire{}, at: map[string]int{}, pauses: map[string]pause{}}
}

// to returns the line to a node, or nil. If many messages could use one, it opens it for the
// later ones.
func (s *wires) to(node string) *wire {
	api := s.conn.cfg.API
	if node == "" || api == nil || api.Key() != s.conn.key { // the line speaks for who signs its request
		return nil
	}
	now := time.Now()
	s.mu.Lock()
	defer s.mu.Unlock()
	if now.Sub(s.last) > wireGap {
		s.row = 0
	}
	s.last = now
	s.row++
	if w := s.open[node]; w != nil {
		if w.silent(now) {
			return nil
		}
		return w
	}
	if s.row > wireAfter && !s.opening && now.After(s.pauses[node].until) {
		s.opening = s.conn.whileOpen(func() { s.serve(node) })
	}
	return nil
}

// urgently is to for a message whose confirmation is overdue. It opens the line at once.
func (s *wires) urgently(node string) *wire {
	s.mu.Lock()
	s.last, s.row = time.Now(), max(s.row, wireAfter)
	s.mu.Unlock()
	return s.to(node)
}

// serve opens a line to a node, and passes its answers on until it ends.
func (s *wires) serve(node string) {
	w, in, err := s.find(node)
	began := time.Now()
	s.mu.Lock()
	s.opening = false
	if err == nil {
		s.open[node] = w
	}
	s.mu.Unlock()
	if err == nil {
		stop := context.AfterFunc(s.conn.life, w.finish)
		err = w.read(in)
		stop()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.open, node)
	length := min(2*s.pauses[node].length, wireLongest)
	if time.Since(began) > wireProven {
		length = 0
	}
	if length = max(length, wirePause); errors.Is(err, errNoWire) {
		length = wireNever
	}
	s.pauses[node] = pause{time.Now().Add(length/2 + rand.N(length)), length}
	s.conn.log.Debug("no line to the node", "node", node, "err", err)
}

// find asks one address after the other for a line to a node, at first the one that has led
// to it before. It does not wait for a slow address, which may be that of a frozen node.
func (s *wires) find(node string) (w *wire, in *bufio.Reader, err error) {
	type result struct {
		address int
		w       *wire
		in      *bufio.Reader
		err     error
	}
	s.mu.Lock()
	first := s.at[node]
	s.mu.Unlock()
	ctx, cancel := context.WithCancel(s.conn.valid)
	defer cancel()
	count := len(s.conn.cfg.API.cluster.urls)
	results := make(chan result, count)
	for started, ended := 0, 0; ended < started || started < count && ctx.Err() == nil; {
		var next <-chan time.Time
		if started < count && ctx.Err() == nil {
			go func(i int) {
				w, in, err := s.dial(ctx, i, node)
				results <- result{i, w, in, err}
			}((first + started) % count)
			started++
			next = time.After(wireStagger)
		}
		select {
		case <-next:
			continue
		case r := <-results:
			ended++
			switch {
			case r.err == nil && w == nil:
				w, in = r.w, r.in
				cancel() // the others end at once
				s.mu.Lock()
				s.at[node] = r.address
				s.mu.Unlock()
			case r.err == nil:
				lines.Shut(r.w.conn)
			case err == nil || errors.Is(err, errNoWire): // another error may pass
				err = r.err
			}
		}
	}
	if w != nil {
		return w, in, nil
	}
	return nil, nil, cmp.Or(err, ctx.Err())
}

// dial opens a line over an address of the API.
func (s *wires) dial(ctx context.Context, i int, node string) (*wire, *bufio.Reader, error) {
	to := s.conn.cfg.API.cluster
	ctx, cancel := context.WithTimeout(ctx, dialTimeout+tlsTimeout)
	defer cancel()
	for tries := 0; ; tries++ {
		trust, err := to.trust()
		if err != nil {
			return nil, nil, err
		}
		trust.NextProtos = []string{"http/1.1"} // HTTP/2 has no such lines
		conn, err := (&tls.Dialer{NetDialer: &net.Dialer{Timeout: dialTimeout}, Config: trust}).DialContext(ctx, "tcp", hostPort(to.urls[i]))
		if err != nil {
			return nil, nil, err
		}
		in, a, err := s.request(ctx, conn.(*tls.Conn), i, node) //nolint:forcetypeassert // the type that Dialer documents
		if err == nil && a == nil {
			return &wire{conn: conn, out: lines.NewOutbox(conn, wireBytes), waiting: map[uint64]chan recorded{}}, in, nil
		}
		lines.Shut(conn)
		if err != nil {
			return nil, nil, err
		}
		if tries > 0 || a.status != http.StatusUnauthorized || !to.correct(i, a) { // our clock may be wrong
			if a.status == http.StatusNotFound || a.status == http.StatusConflict || a.status == http.StatusForbidden {
				return nil, nil, errNoWire
			}
			return nil, nil, fmt.Errorf("status %d", a.status)
		}
	}
}

// request asks for a line on a connection. It returns the answer only if that is a refusal.
func (s *wires) request(ctx context.Context, conn *tls.Conn, i int, node string) (*bufio.Reader, *answer, error) {
	to := s.conn.cfg.API.cluster
	state := conn.ConnectionState()
	binding, err := lines.Binding(&state)
	if err != nil {
		return nil, nil, err
	}
	name := s.conn.cfg.Name
	query := url.Values{"binding": {binding}, "node": {node}}
	if name != "" {
		query.Set("name", strings.ToValidUTF8(name[:min(len(name), 64)], ""))
	}
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, to.urls[i]+"/v1/line?"+query.Encode(), http.NoBody)
	if err == nil {
		err = to.sign(r, i, sig.DigestOf(nil), "")
	}
	if err != nil {
		return nil, nil, err
	}
	r.Header.Set("Connection", "Upgrade")
	r.Header.Set("Upgrade", lines.Protocol)
	defer context.AfterFunc(ctx, func() { lines.Shut(conn) })()
	if err := r.Write(conn); err != nil {
		return nil, nil, err
	}
	in := bufio.NewReader(conn)
	resp, err := http.ReadResponse(in, r)
	if err != nil {
		return nil, nil, err
	}
	if resp.StatusCode == http.StatusSwitchingProtocols {
		return in, nil, nil
	}
	defer func() { _ = resp.Body.Close() }()
	a, err := answerOf(resp, 1<<20)
	return nil, a, err
}

// wire is one line.
type wire struct {
	conn net.Conn
	out  *lines.Outbox

	mu      sync.Mutex
	next    uint64
	waiting map[uint64]chan recorded // messages without an answer; nil: the sender has given up
	since   time.Time                // when the node has sent something, or had nothing to answer
	lost    bool
}

// silent reports whether the node owes an answer for too long.
func (w *wire) silent(now time.Time) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.waiting) > 0 && now.Sub(w.since) > wireSilence
}

// ask sends a message. It returns nil if the line cannot take it.
func (w *wire) ask(id bus.RoomID, m *nats.Msg) *question {
	if len(m.Data) > lines.MaxPayload {
		return nil
	}
	answer := make(chan recorded, 1)
	w.mu.Lock()
	if w.lost {
		w.mu.Unlock()
		return nil
	}
	w.next++
	n := w.next
	w.waiting[n] = answer
	if len(w.waiting) == 1 {
		w.expect()
	}
	w.mu.Unlock()
	topic := strings.SplitN(m.Subject, ".", 4)[3]
	if !w.out.Put(lines.Message{ID: n, Room: id, Topic: topic, Header: m.Header, Data: m.Data}) {
		w.mu.Lock()
		defer w.mu.Unlock()
		delete(w.waiting, n)
		return nil
	}
	return &question{answer: answer, wire: w, forget: func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		if w.waiting[n] != nil {
			w.waiting[n] = nil
		}
	}}
}

// expect sets the time by which the node must have sent something. The caller holds mu.
func (w *wire) expect() {
	within := wireIdle
	if len(w.waiting) > 0 {
		within = wireDead
	}
	w.since = time.Now()
	_ = w.conn.SetReadDeadline(w.since.Add(within)) // fails only if it is closed
}

// read passes answers on until the line ends. Then it tells all who still wait.
func (w *wire) read(in *bufio.Reader) error {
	var buf []byte
	for {
		frame, err := lines.Read(in, buf)
		buf = frame[:0]
		var a lines.Answer
		if err == nil {
			a, err = lines.ReadAnswer(frame)
		}
		w.mu.Lock()
		if err != nil {
			w.lost = true
			for _, answer := range w.waiting {
				if answer != nil {
					answer <- recorded{err: errWireLost}
				}
			}
			clear(w.waiting)
			w.mu.Unlock()
			lines.Shut(w.conn)
			return err
		}
		answer := w.waiting[a.ID]
		delete(w.waiting, a.ID)
		if !lines.Waits(in) {
			w.expect()
		}
		w.mu.Unlock()
		if answer != nil {
			answer <- recorded{said: a.Recorded} // it has space for one, and there is no other
		}
	}
}

// finish ends the line when the node has read all messages.
func (w *wire) finish() {
	w.out.Finish(func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		if len(w.waiting) == 0 {
			lines.Shut(w.conn)
			return
		}
		if t, ok := w.conn.(*tls.Conn); ok { // then the node ends the line
			_ = t.CloseWrite()
		}
	})
}
