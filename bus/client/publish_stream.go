package client

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/apiconn"
	"unibus.internal/bus/internal/netroute"
	"unibus.internal/bus/internal/pace"
	"unibus.internal/bus/sig"
	"unibus.internal/bus/wire/line"
)

const (
	// streamOpenThreshold and streamBurstGap determine when a Conn opens a publish stream (a direct connection to a
	// node): after streamOpenThreshold messages that are less than streamBurstGap apart.
	streamOpenThreshold = 16
	streamBurstGap      = time.Second
	// streamSilenceTimeout is how long a publish stream may be silent while an ack is outstanding. After that, messages
	// go over NATS until the node responds again. The stream is closed only after streamReadTimeout, because new
	// streams would add load to a busy host.
	streamSilenceTimeout = 500 * time.Millisecond
	streamReadTimeout    = 5 * time.Second
	// streamDialStagger is how long a dial for a publish stream may take before the next address is tried in parallel.
	streamDialStagger = 150 * time.Millisecond
	// streamIdleTimeout is the time after which an unused publish stream ends.
	streamIdleTimeout = time.Minute
	// maxStreamBufferBytes limits the data buffered for a node that does not read.
	maxStreamBufferBytes = 1 << 20
	// minStreamBackoff and maxStreamBackoff bound the delay before a failed publish stream is reopened. The delay
	// doubles with each failure, and is reset once a stream has lasted for streamStableAfter.
	minStreamBackoff  = time.Second
	maxStreamBackoff  = time.Minute
	streamStableAfter = 10 * time.Second
	// noStreamBackoff is the retry delay if no API address leads to the node, or if the node is too
	// old for publish streams.
	noStreamBackoff = 5 * time.Minute
	// maxStreamNameBytes is how much of DialConfig.Name a publish stream reports to the node.
	maxStreamNameBytes = 64
	// maxUpgradeResponseBytes limits the response of a node that rejects a publish stream.
	maxUpgradeResponseBytes = 1 << 20
)

// errStreamLost means that a publish stream ended or went silent before a message was acknowledged. The message may or
// may not be stored.
var errStreamLost = errors.New("the publish stream to the node is closed or silent")

// errStreamUnsupported means that a publish stream to the wanted node cannot be opened at an API address. Possible
// causes: the address leads to a different node, a proxy terminates TLS, or the user may not write in any room.
var errStreamUnsupported = errors.New("cannot open a publish stream at this address")

// streamPool holds a Conn's publish streams: direct connections to nodes that bypass NATS (see package line). They are
// only a fast path for the first attempt to send a message. After any failure, the next attempt goes over NATS with the
// same message id.
type streamPool struct {
	conn *Conn

	mu         sync.Mutex
	open       map[string]*publishStream // by the name of the node
	urlIndex   map[string]int            // by node name, the index of the API URL that last led to that node
	backoffs   map[string]streamBackoff
	opening    bool      // a stream is being opened
	lastSend   time.Time // when the last message was sent; burstCount counts messages in quick succession
	burstCount int
}

// streamBackoff delays the next attempt to open a publish stream to a node.
type streamBackoff struct {
	until  time.Time
	delays pace.Backoff
}

func newStreamPool(c *Conn) *streamPool {
	return &streamPool{conn: c, open: map[string]*publishStream{}, urlIndex: map[string]int{}, backoffs: map[string]streamBackoff{}}
}

// streamTo returns the publish stream (a direct connection that bypasses NATS) to node, or nil if none is open and
// responsive. Call it once per message: when it detects a burst of messages, it opens a stream in the background for
// later ones.
func (s *streamPool) streamTo(node string) *publishStream {
	api := s.conn.cfg.API
	if node == "" || api == nil || api.Key() != s.conn.key { // a stream would publish as the API client's user, so that must be the Conn's user too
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

	if stream := s.open[node]; stream != nil {
		if stream.isSilent(now) {
			return nil
		}
		return stream
	}

	if s.burstCount > streamOpenThreshold && !s.opening && now.After(s.backoffs[node].until) {
		s.opening = s.conn.startWorker(func() { s.runStream(node) }) // opening stays false if the Conn is closing
	}
	return nil
}

// streamToOrStartOpening is like streamTo, but starts to open a missing stream at once instead of waiting for a burst of messages.
// It is used when an ack is overdue.
func (s *streamPool) streamToOrStartOpening(node string) *publishStream {
	s.mu.Lock()
	s.lastSend = time.Now()
	s.burstCount = max(s.burstCount, streamOpenThreshold)
	s.mu.Unlock()
	return s.streamTo(node)
}

// runStream opens a publish stream (a direct connection that bypasses NATS) to a node, and dispatches its acks until it
// ends. It then sets the delay before the next attempt to open one.
func (s *streamPool) runStream(node string) {
	stream, reader, err := s.dialAny(node)
	openedAt := time.Now()
	s.mu.Lock()
	s.opening = false
	if err == nil {
		s.open[node] = stream
	}
	s.mu.Unlock()

	if err == nil {
		stop := context.AfterFunc(s.conn.openCtx, stream.closeAfterFlush)
		err = stream.readAcks(reader)
		stop()
	}

	// Choose the delay before the next attempt. It keeps doubling while streams fail quickly, starts over after a
	// stream that lasted, and is long if the node doesn't support streams.
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.open, node)
	previous, hasFailedBefore := s.backoffs[node]
	delays := previous.delays
	switch {
	case errors.Is(err, errStreamUnsupported):
		delays = pace.Backoff{Delay: noStreamBackoff, Limit: maxStreamBackoff}
	case !hasFailedBefore || time.Since(openedAt) > streamStableAfter:
		delays = pace.Backoff{Delay: minStreamBackoff, Limit: maxStreamBackoff}
	}
	until := time.Now().Add(pace.Jitter(delays.Next()))
	s.backoffs[node] = streamBackoff{until, delays}
	s.conn.log.Debug("no publish stream to the node", "node", node, "err", err)
}

// dialAny opens a publish stream to node, and returns it with the reader for its acks. Any API address may lead to that
// node, so it tries them all, starting with the one that worked last. It starts the next dial without waiting for a
// slow one, whose address may belong to a frozen node.
func (s *streamPool) dialAny(node string) (stream *publishStream, in *bufio.Reader, err error) {
	type result struct {
		urlIndex int
		stream   *publishStream
		in       *bufio.Reader
		err      error
	}

	s.mu.Lock()
	firstIndex := s.urlIndex[node]
	s.mu.Unlock()

	ctx, cancel := context.WithCancel(s.conn.activeCtx)
	defer cancel()
	urlCount := len(s.conn.cfg.API.cluster.URLs())
	results := make(chan result, urlCount)

	// Wait for every dial that was started, so that no surplus connection is left open.
	var started, finished int
	canStart := func() bool { return started < urlCount && ctx.Err() == nil }
	for finished < started || canStart() {
		var startNext <-chan time.Time
		if canStart() {
			go func(i int) {
				stream, in, err := s.dial(ctx, i, node)
				results <- result{i, stream, in, err}
			}((firstIndex + started) % urlCount)
			started++
			startNext = time.After(streamDialStagger)
		}

		select {
		case <-startNext:
			continue
		case r := <-results:
			finished++
			switch {
			case r.err == nil && stream == nil:
				stream = r.stream
				in = r.in
				cancel() // cancels the other dials
				s.mu.Lock()
				s.urlIndex[node] = r.urlIndex
				s.mu.Unlock()
			case r.err == nil: // another dial has already won
				line.ForceClose(r.stream.conn)
			case err == nil || errors.Is(err, errStreamUnsupported): // keep the first error, but prefer one that may be temporary
				err = r.err
			}
		}
	}

	if stream != nil {
		return stream, in, nil
	}
	return nil, nil, cmp.Or(err, ctx.Err())
}

// dial opens a publish stream to node through the API address with index i, and returns it with the reader for its
// acks. It returns errStreamUnsupported if that address can't provide the stream.
func (s *streamPool) dial(ctx context.Context, i int, node string) (*publishStream, *bufio.Reader, error) {
	apiCluster := s.conn.cfg.API.cluster
	ctx, cancel := context.WithTimeout(ctx, netroute.DialTimeout+netroute.TLSTimeout)
	defer cancel()

	// The loop repeats at most once, after a correction of the clock.
	for tries := 0; ; tries++ {
		config, err := apiCluster.TLSConfig()
		if err != nil {
			return nil, nil, err
		}
		config.NextProtos = []string{"http/1.1"} // HTTP/2 has no Upgrade
		conn, err := apiCluster.Routes.DialTLS(ctx, netroute.HostPort(apiCluster.URLs()[i]), config)
		if err != nil {
			return nil, nil, err
		}

		reader, rejection, err := s.upgrade(ctx, conn, i, node)
		if err == nil && rejection == nil {
			return &publishStream{
				conn: conn, out: line.NewOutbox(conn, maxStreamBufferBytes),
				waiting: map[uint64]chan ackResult{},
			}, reader, nil
		}

		line.ForceClose(conn)
		if err != nil {
			return nil, nil, err
		}
		switch rejection.Status {
		case http.StatusNotFound, http.StatusConflict, http.StatusForbidden:
			return nil, nil, errStreamUnsupported
		case http.StatusUnauthorized: // our clock may be wrong
			if tries == 0 && apiCluster.CorrectClock(i, rejection) {
				continue
			}
		}
		return nil, nil, fmt.Errorf("status %d", rejection.Status)
	}
}

// upgrade sends the signed HTTP Upgrade request that turns conn, a connection to the API address with index i, into a
// publish stream to node. On success it returns the reader for the stream. If the node rejects the request, it returns
// the node's response instead.
func (s *streamPool) upgrade(ctx context.Context, conn *tls.Conn, i int, node string) (*bufio.Reader, *apiconn.Response, error) {
	apiCluster := s.conn.cfg.API.cluster

	// Include a value that is unique to this TLS session, so that the signature can't be used on another connection.
	state := conn.ConnectionState()
	binding, err := line.ChannelBinding(&state)
	if err != nil {
		return nil, nil, err
	}

	clientName := s.conn.cfg.Name
	query := url.Values{"binding": {binding}, "node": {node}}
	if clientName != "" {
		query.Set("name", strings.ToValidUTF8(clientName[:min(len(clientName), maxStreamNameBytes)], ""))
	}

	req, err := http.NewRequestWithContext(ctx, http.MethodGet, apiCluster.URLs()[i]+"/v1/line?"+query.Encode(), http.NoBody)
	if err != nil {
		return nil, nil, err
	}
	if err := apiCluster.Sign(req, i, sig.DigestOf(nil), "" /* any process */); err != nil {
		return nil, nil, err
	}
	req.Header.Set("Connection", "Upgrade")
	req.Header.Set("Upgrade", line.Protocol)

	defer context.AfterFunc(ctx, func() { line.ForceClose(conn) })()
	if err := req.Write(conn); err != nil {
		return nil, nil, err
	}

	reader := bufio.NewReader(conn)
	resp, err := http.ReadResponse(reader, req)
	if err != nil {
		return nil, nil, err
	}
	if resp.StatusCode == http.StatusSwitchingProtocols {
		return reader, nil, nil
	}

	defer func() { _ = resp.Body.Close() }()
	rejection, err := apiconn.ReadResponse(resp, maxUpgradeResponseBytes)
	return nil, rejection, err
}

// publishStream is a direct connection to the service that stores messages on one node (the recorder). It carries
// messages and their acks, bypassing NATS.
type publishStream struct {
	conn net.Conn
	out  *line.Outbox

	mu           sync.Mutex
	lastID       uint64
	waiting      map[uint64]chan ackResult // messages without an ack; a nil channel means that the sender gave up
	lastActivity time.Time                 // when the node last sent data, or last had no ack outstanding
	isClosed     bool
}

// isSilent reports whether an ack has been outstanding for too long without any data from the node.
func (s *publishStream) isSilent(now time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.waiting) > 0 && now.Sub(s.lastActivity) > streamSilenceTimeout
}

// send queues m, a message to room id, on the publish stream and returns its pending ack. It returns nil if m is too
// large, or if the stream is closed or its buffer is full.
func (s *publishStream) send(id bus.RoomID, m *nats.Msg) *pendingAck {
	if len(m.Data) > line.MaxPayload {
		return nil
	}

	// Register for the ack before sending.
	result := make(chan ackResult, 1)
	s.mu.Lock()
	if s.isClosed {
		s.mu.Unlock()
		return nil
	}
	s.lastID++
	messageID := s.lastID
	s.waiting[messageID] = result
	if len(s.waiting) == 1 {
		s.resetReadDeadline() // the stream was idle, so start the shorter timeout
	}
	s.mu.Unlock()

	_, topic, _ := cutSenderAndTopic(m.Subject)
	if !s.out.Put(line.Message{ID: messageID, Room: id, Topic: topic, Header: m.Header, Data: m.Data}) {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.waiting, messageID)
		return nil
	}

	// If the sender stops waiting, release sets its channel to nil but keeps the entry, because the read timeout
	// depends on whether any ack is outstanding.
	return &pendingAck{result: result, stream: s, queuedAt: time.Now(), release: func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.waiting[messageID] != nil {
			s.waiting[messageID] = nil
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

// readAcks reads acks from the stream and passes each one to the sender of its message. When the stream ends, it fails
// all waiting messages, closes the connection and returns the error.
func (s *publishStream) readAcks(reader *bufio.Reader) error {
	defer s.failWaitingAndClose()

	var buf []byte
	for {
		frame, err := line.Read(reader, buf)
		if err != nil {
			return err
		}
		buf = frame[:0]
		ack, err := line.ReadAck(frame)
		if err != nil {
			return err
		}

		s.mu.Lock()
		result := s.waiting[ack.ID]
		delete(s.waiting, ack.ID)
		if !line.HasBufferedFrame(reader) { // once per batch of acks is enough
			s.resetReadDeadline()
		}
		s.mu.Unlock()

		if result != nil {
			result <- ackResult{ack: ack.Recorded} // never blocks: the channel is buffered and gets one value
		}
	}
}

// closeAfterFlush closes the publish stream once all queued messages have been written. If acks are outstanding, it
// closes only the sending side, so that they can still arrive.
func (s *publishStream) closeAfterFlush() {
	s.out.Finish(func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if len(s.waiting) == 0 {
			line.ForceClose(s.conn)
			return
		}
		if t, ok := s.conn.(*tls.Conn); ok { // the node then closes the stream
			_ = t.CloseWrite()
		}
	})
}

// failWaitingAndClose tells the senders of all unacknowledged messages that the stream is lost, and closes the connection.
func (s *publishStream) failWaitingAndClose() {
	s.mu.Lock()
	s.isClosed = true
	for _, result := range s.waiting {
		if result != nil { // nil if the sender has stopped waiting
			result <- ackResult{err: errStreamLost}
		}
	}
	clear(s.waiting)
	s.mu.Unlock()
	line.ForceClose(s.conn)
}
