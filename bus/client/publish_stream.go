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
	// streamOpenThreshold and streamBurstGap determine when a Conn opens a publish stream (a direct connection to a
	// node): after streamOpenThreshold messages that are less than streamBurstGap apart.
	streamOpenThreshold, streamBurstGap = 16, time.Second
	// streamSilenceTimeout is how long a publish stream may be silent while an ack is outstanding. After that, messages
	// go over NATS until the node responds again. The stream is closed only after streamReadTimeout, because new
	// streams would add load to a busy machine.
	streamSilenceTimeout, streamReadTimeout = 500 * time.Millisecond, 5 * time.Second
	// streamDialStagger is how long a dial for a publish stream may take before the next address is tried in parallel.
	streamDialStagger = 150 * time.Millisecond
	// streamIdleTimeout is the time after which an unused publish stream ends.
	streamIdleTimeout = time.Minute
	// maxStreamBufferBytes limits the data buffered for a node that does not read.
	maxStreamBufferBytes = 1 << 20
	// minStreamBackoff and maxStreamBackoff bound the delay before a failed publish stream is reopened. The delay
	// doubles with each failure, and is reset once a stream has lasted for streamStableAfter.
	minStreamBackoff, maxStreamBackoff, streamStableAfter = time.Second, time.Minute, 10 * time.Second
	// noStreamBackoff is the retry delay if no API address leads to the node, or if the node is too
	// old for publish streams.
	noStreamBackoff = 5 * time.Minute
)

// errStreamLost means that a publish stream ended or went silent before a message was acknowledged. The message may or
// may not be stored.
var errStreamLost = errors.New("the line to the node is silent")

// errStreamUnsupported means that a publish stream to the wanted node cannot be opened at an API address. Possible
// causes: the address leads to a different node, the node is too old, a proxy terminates TLS, or the user may not write
// in any room.
var errStreamUnsupported = errors.New("no line from there")

// streamPool holds a Conn's publish streams: direct connections to nodes that bypass NATS (see package line). They are
// only a fast path for the first attempt to send a message. After any failure, the next attempt goes over NATS with the
// same message id.
type streamPool struct {
	conn *Conn

	mu         sync.Mutex
	open       map[string]*publishStream // by the name of the node
	urlIndex   map[string]int            // the address of a node, as an index in the URLs of the API
	backoffs   map[string]streamBackoff
	opening    bool
	lastSend   time.Time // when the last message was sent; burstCount counts messages in quick succession
	burstCount int
}

// streamBackoff delays the next attempt to open a publish stream to a node.
type streamBackoff struct {
	until  time.Time
	length time.Duration
}

func newStreamPool(c *Conn) *streamPool {
	return &streamPool{conn: c, open: map[string]*publishStream{}, urlIndex: map[string]int{}, backoffs: map[string]streamBackoff{}}
}

// streamTo returns the publish stream to node, or nil if none is open and responsive. Call it once per message: when it
// detects a burst of messages, it opens a stream in the background for later ones.
func (s *streamPool) streamTo(node string) *publishStream {
	api := s.conn.cfg.API
	if node == "" || api == nil || api.Key() != s.conn.key { // a stream publishes as the user who signed its request
		return nil
	}
	now := time.Now()
	s.mu.Lock()
	defer s.mu.Unlock()
	if now.Sub(s.lastSend) > streamBurstGap {
		s.burstCount = 0
	}
	s.lastSend = now
	s.burstCount++
	if w := s.open[node]; w != nil {
		if w.isSilent(now) {
			return nil
		}
		return w
	}
	if s.burstCount > streamOpenThreshold && !s.opening && now.After(s.backoffs[node].until) {
		s.opening = s.conn.startWorker(func() { s.runStream(node) })
	}
	return nil
}

// streamToNow is like streamTo, but starts to open a missing stream at once instead of waiting for a burst of messages.
// It is used when an ack is overdue.
func (s *streamPool) streamToNow(node string) *publishStream {
	s.mu.Lock()
	s.lastSend = time.Now()
	s.burstCount = max(s.burstCount, streamOpenThreshold)
	s.mu.Unlock()
	return s.streamTo(node)
}

// runStream opens a publish stream to a node, and dispatches its acks until it ends.
func (s *streamPool) runStream(node string) {
	w, in, err := s.dialAny(node)
	began := time.Now()
	s.mu.Lock()
	s.opening = false
	if err == nil {
		s.open[node] = w
	}
	s.mu.Unlock()
	if err == nil {
		stop := context.AfterFunc(s.conn.openCtx, w.closeAfterFlush)
		err = w.readAcks(in)
		stop()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.open, node)
	length := min(2*s.backoffs[node].length, maxStreamBackoff)
	if time.Since(began) > streamStableAfter {
		length = 0
	}
	if length = max(length, minStreamBackoff); errors.Is(err, errStreamUnsupported) {
		length = noStreamBackoff
	}
	s.backoffs[node] = streamBackoff{time.Now().Add(length/2 + rand.N(length)), length}
	s.conn.log.Debug("no line to the node", "node", node, "err", err)
}

// dialAny tries the API addresses for a publish stream to a node, starting with the one that worked
// last. It does not wait for a slow address, which may belong to a frozen node.
func (s *streamPool) dialAny(node string) (w *publishStream, in *bufio.Reader, err error) {
	type result struct {
		address int
		w       *publishStream
		in      *bufio.Reader
		err     error
	}
	s.mu.Lock()
	first := s.urlIndex[node]
	s.mu.Unlock()
	ctx, cancel := context.WithCancel(s.conn.activeCtx)
	defer cancel()
	count := len(s.conn.cfg.API.cluster.urls())
	results := make(chan result, count)
	for started, ended := 0, 0; ended < started || (started < count && ctx.Err() == nil); {
		var next <-chan time.Time
		if started < count && ctx.Err() == nil {
			go func(i int) {
				w, in, err := s.dial(ctx, i, node)
				results <- result{i, w, in, err}
			}((first + started) % count)
			started++
			next = time.After(streamDialStagger)
		}
		select {
		case <-next:
			continue
		case r := <-results:
			ended++
			switch {
			case r.err == nil && w == nil:
				w = r.w
				in = r.in
				cancel() // cancels the other dials
				s.mu.Lock()
				s.urlIndex[node] = r.address
				s.mu.Unlock()
			case r.err == nil:
				lines.ForceClose(r.w.conn)
			case err == nil || errors.Is(err, errStreamUnsupported): // prefer an error that may be temporary
				err = r.err
			}
		}
	}
	if w != nil {
		return w, in, nil
	}
	return nil, nil, cmp.Or(err, ctx.Err())
}

// dial opens a publish stream to node through the API address with index i.
func (s *streamPool) dial(ctx context.Context, i int, node string) (*publishStream, *bufio.Reader, error) {
	to := s.conn.cfg.API.cluster
	ctx, cancel := context.WithTimeout(ctx, dialTimeout+tlsTimeout)
	defer cancel()
	for tries := 0; ; tries++ {
		trust, err := to.tlsConfig()
		if err != nil {
			return nil, nil, err
		}
		trust.NextProtos = []string{"http/1.1"} // HTTP/2 has no Upgrade
		conn, err := to.routes.dialTLS(ctx, hostPort(to.urls()[i]), trust)
		if err != nil {
			return nil, nil, err
		}
		in, a, err := s.upgrade(ctx, conn, i, node)
		if err == nil && a == nil {
			return &publishStream{
				conn: conn, out: lines.NewOutbox(conn, maxStreamBufferBytes),
				waiting: map[uint64]chan ackResult{},
			}, in, nil
		}
		lines.ForceClose(conn)
		if err != nil {
			return nil, nil, err
		}
		if tries > 0 || a.status != http.StatusUnauthorized || !to.correctClock(i, a) { // our clock may be wrong
			if a.status == http.StatusNotFound || a.status == http.StatusConflict || a.status == http.StatusForbidden {
				return nil, nil, errStreamUnsupported
			}
			return nil, nil, fmt.Errorf("status %d", a.status)
		}
	}
}

// upgrade sends the signed HTTP Upgrade request that turns conn into a publish stream. On success it returns the reader
// for the stream. If the node refuses, it returns the node's response instead.
func (s *streamPool) upgrade(ctx context.Context, conn *tls.Conn, i int, node string) (*bufio.Reader, *response, error) {
	to := s.conn.cfg.API.cluster
	state := conn.ConnectionState()
	binding, err := lines.ChannelBinding(&state)
	if err != nil {
		return nil, nil, err
	}
	name := s.conn.cfg.Name
	query := url.Values{"binding": {binding}, "node": {node}}
	if name != "" {
		query.Set("name", strings.ToValidUTF8(name[:min(len(name), 64)], ""))
	}
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, to.urls()[i]+"/v1/line?"+query.Encode(), http.NoBody)
	if err == nil {
		err = to.sign(r, i, sig.DigestOf(nil), "")
	}
	if err != nil {
		return nil, nil, err
	}
	r.Header.Set("Connection", "Upgrade")
	r.Header.Set("Upgrade", lines.Protocol)
	defer context.AfterFunc(ctx, func() { lines.ForceClose(conn) })()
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
	a, err := readResponse(resp, 1<<20)
	return nil, a, err
}

// publishStream is a direct connection to the service that stores messages on one node (the recorder). It carries
// messages and their acks, bypassing NATS.
type publishStream struct {
	conn net.Conn
	out  *lines.Outbox

	mu           sync.Mutex
	lastID       uint64
	waiting      map[uint64]chan ackResult // messages without an ack; a nil channel means that the sender gave up
	lastActivity time.Time                 // when the node last sent data, or last had no ack outstanding
	lost         bool
}

// isSilent reports whether an ack has been outstanding for too long without any data from the node.
func (s *publishStream) isSilent(now time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.waiting) > 0 && now.Sub(s.lastActivity) > streamSilenceTimeout
}

// send queues m on the publish stream and returns its pending ack. It returns nil if m is too large, or if the stream
// is closed or its buffer is full.
func (s *publishStream) send(id bus.RoomID, m *nats.Msg) *pendingAck {
	if len(m.Data) > lines.MaxPayload {
		return nil
	}
	answer := make(chan ackResult, 1)
	s.mu.Lock()
	if s.lost {
		s.mu.Unlock()
		return nil
	}
	s.lastID++
	n := s.lastID
	s.waiting[n] = answer
	if len(s.waiting) == 1 {
		s.resetReadDeadline()
	}
	s.mu.Unlock()
	_, topic, _ := cutSenderAndTopic(m.Subject)
	if !s.out.Put(lines.Message{ID: n, Room: id, Topic: topic, Header: m.Header, Data: m.Data}) {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.waiting, n)
		return nil
	}
	return &pendingAck{result: answer, stream: s, queuedAt: time.Now(), release: func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.waiting[n] != nil {
			s.waiting[n] = nil
		}
	}}
}

// resetReadDeadline restarts the stream's read timeout: streamReadTimeout if an ack is outstanding, and
// streamIdleTimeout otherwise. The caller holds mu.
func (s *publishStream) resetReadDeadline() {
	timeout := streamIdleTimeout
	if len(s.waiting) > 0 {
		timeout = streamReadTimeout
	}
	s.lastActivity = time.Now()
	_ = s.conn.SetReadDeadline(s.lastActivity.Add(timeout)) // fails only if it is closed
}

// readAcks dispatches acks until the stream ends, and then fails all waiting messages.
func (s *publishStream) readAcks(in *bufio.Reader) error {
	var buf []byte
	for {
		frame, err := lines.Read(in, buf)
		buf = frame[:0]
		var a lines.Ack
		if err == nil {
			a, err = lines.ReadAck(frame)
		}
		s.mu.Lock()
		if err != nil {
			s.lost = true
			for _, answer := range s.waiting {
				if answer != nil {
					answer <- ackResult{err: errStreamLost}
				}
			}
			clear(s.waiting)
			s.mu.Unlock()
			lines.ForceClose(s.conn)
			return err
		}
		answer := s.waiting[a.ID]
		delete(s.waiting, a.ID)
		if !lines.HasBufferedFrame(in) {
			s.resetReadDeadline()
		}
		s.mu.Unlock()
		if answer != nil {
			answer <- ackResult{ack: a.Recorded} // never blocks: the channel is buffered and gets one value
		}
	}
}

// closeAfterFlush ends the publish stream when the node has read all messages.
func (s *publishStream) closeAfterFlush() {
	s.out.Finish(func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if len(s.waiting) == 0 {
			lines.ForceClose(s.conn)
			return
		}
		if t, ok := s.conn.(*tls.Conn); ok { // then the node ends the publish stream
			_ = t.CloseWrite()
		}
	})
}
