// Package line defines lines. A line is a connection of one user to the recorder of one
// node, over which programs store many messages in durable rooms. A message and its answer
// then pass no server on their way between the two.
//
// A line begins with a signed GET /v1/line, which the node answers with status 101. Then
// both sides send frames: messages one way, answers the other. One signature proves the
// sender of all messages, so it names the TLS connection (see Binding). Nothing else does:
// a frame does not name its sender.
//
// Whatever a line cannot do, the subjects of the room can. So a side that is in doubt
// closes the line, and the sender repeats each message without an answer there.
package line

import (
	"bufio"
	"crypto/tls"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"sync"
	"time"

	"unibus.internal/bus"
)

const (
	// MaxPayload is the largest payload of a message on a line. Larger ones gain nothing.
	MaxPayload = 64 << 10
	// maxFrame leaves room for the topic and the headers.
	maxFrame = MaxPayload + 8<<10
	// maxSkippedFrame is the largest frame that gets an answer. A larger length is no mistake about
	// the limit but a broken stream.
	maxSkippedFrame = 64 << 20
	// writeTimeout is how long the other side may take nothing.
	writeTimeout = 10 * time.Second
	// keptBuffer is the largest buffer that an idle line keeps.
	keptBuffer = 32 << 10

	exporter = "EXPERIMENTAL unibus line"
)

// Protocol is what both sides name in the header Upgrade.
const Protocol = "unibus-line"

var errFrame = errors.New("a frame of a line cannot be read")

// Binding returns a text that only the two ends of a TLS connection know. The signed request
// contains it, so that nobody can use the request on another connection: neither a load
// balancer that ends TLS, nor somebody who has recorded it.
func Binding(c *tls.ConnectionState) (string, error) {
	raw, err := c.ExportKeyingMaterial(exporter, nil, 32)
	return base64.RawURLEncoding.EncodeToString(raw), err
}

// Frame is a Message or an Answer.
type Frame interface {
	appendTo(b []byte) []byte
}

// Outbox sends frames, and never blocks who puts them there. What comes while it sends leaves
// together.
type Outbox struct {
	conn net.Conn
	most int // bytes that may wait

	mu          sync.Mutex
	next, spare []byte
	busy        bool
	err         error
	last        func() // see Finish
}

// NewOutbox returns an empty Outbox, in which most bytes may wait.
func NewOutbox(conn net.Conn, most int) *Outbox { return &Outbox{conn: conn, most: most} }

// Put sends a frame soon. It returns false if the other side does not keep up, or is gone.
func (o *Outbox) Put(f Frame) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.err != nil || o.last != nil || len(o.next) >= o.most {
		return false
	}
	at := len(o.next)
	o.next = f.appendTo(append(o.next, 0, 0, 0, 0))
	binary.BigEndian.PutUint32(o.next[at:], uint32(len(o.next)-at-4)) //nolint:gosec // far less
	if !o.busy {
		o.busy = true
		go o.write()
	}
	return true
}

// Finish calls last when all frames are sent, or when that has failed. Put takes no more.
func (o *Outbox) Finish(last func()) {
	o.mu.Lock()
	o.last = last
	busy := o.busy
	o.mu.Unlock()
	if !busy {
		last()
	}
}

func (o *Outbox) write() {
	o.mu.Lock()
	for len(o.next) > 0 && o.err == nil {
		out := o.next
		o.next = o.spare[:0]
		o.mu.Unlock()
		_ = o.conn.SetWriteDeadline(time.Now().Add(writeTimeout)) // fails only if it is closed
		_, err := o.conn.Write(out)
		o.mu.Lock()
		o.err = err
		if o.spare = out; cap(out) > keptBuffer {
			o.spare = nil
		}
	}
	o.busy = false
	last, err := o.last, o.err
	o.mu.Unlock()
	if err != nil {
		Shut(o.conn) // so that the reader notices
	}
	if last != nil {
		last()
	}
}

// Shut closes a connection at once. Close of a TLS connection can wait for the other side.
func Shut(c net.Conn) {
	if t, ok := c.(*tls.Conn); ok {
		c = t.NetConn()
	}
	_ = c.Close()
}

// Read reads the next frame into buf, or into a larger buffer.
func Read(in *bufio.Reader, buf []byte) ([]byte, error) {
	head, err := in.Peek(4)
	if err != nil {
		return nil, err
	}
	size := binary.BigEndian.Uint32(head)
	if size > maxFrame {
		return nil, errFrame
	}
	_, _ = in.Discard(4) // it has them
	if int(size) > cap(buf) {
		buf = make([]byte, size)
	}
	_, err = io.ReadFull(in, buf[:size])
	return buf[:size], err
}

// LimitError says that a message exceeds a limit of lines. The line itself is intact, and the sender
// should get Reason as the answer to the message with this ID.
type LimitError struct {
	ID     uint64
	Reason string
}

func (e *LimitError) Error() string { return e.Reason }

const (
	reasonPayload = "the payload is larger than 64 KiB: publish it on the subject of the room"
	reasonFrame   = "the message is larger than 64 KiB of payload and 4 KiB of headers: publish it on the subject of the room"
	reasonHeaders = "the message has more than 16 headers"
)

// NextMessage reads the next message from a sender, and returns it with the size of its frame.
// After a *LimitError the caller can go on with the next one. An oversized frame is skipped
// without taking memory.
func NextMessage(in *bufio.Reader) (m Message, size int, err error) {
	frame, err := Read(in, nil)
	if errors.Is(err, errFrame) { // Read has left the frame in the buffer
		return Message{}, 0, skipFrame(in)
	}
	if err != nil {
		return Message{}, 0, err
	}
	m, err = ReadMessage(frame)
	return m, len(frame), err
}

// skipFrame discards a frame that is larger than maxFrame, and returns its LimitError.
func skipFrame(in *bufio.Reader) error {
	head, err := in.Peek(4 + binary.MaxVarintLen64)
	if err != nil {
		return err
	}
	size := int64(binary.BigEndian.Uint32(head))
	id, n := binary.Uvarint(head[4:])
	if n <= 0 || size > maxSkippedFrame {
		return errFrame
	}
	if _, err := io.CopyN(io.Discard, in, 4+size); err != nil {
		return err
	}
	return &LimitError{id, reasonFrame}
}

// Waits reports whether the next frame has arrived already.
func Waits(in *bufio.Reader) bool {
	if in.Buffered() < 4 {
		return false
	}
	head, _ := in.Peek(4)
	size := binary.BigEndian.Uint32(head)
	return size <= maxFrame && in.Buffered() >= 4+int(size)
}

// Message is a message to store.
type Message struct {
	ID     uint64 // names the message in its answer
	Room   bus.RoomID
	Topic  string
	Header map[string][]string // each has one value
	Data   []byte
}

func text(b []byte, s string) []byte { return append(binary.AppendUvarint(b, uint64(len(s))), s...) }

func (m Message) appendTo(b []byte) []byte {
	b = text(text(binary.AppendUvarint(b, m.ID), string(m.Room)), m.Topic)
	b = binary.AppendUvarint(b, uint64(len(m.Header)))
	for name, values := range m.Header {
		b = text(text(b, name), values[0])
	}
	return append(b, m.Data...)
}

// reader takes a frame apart. After an error it returns zero values.
type reader struct {
	left []byte
	bad  bool
}

func (r *reader) number() uint64 {
	n, size := binary.Uvarint(r.left)
	if size <= 0 {
		r.left, r.bad = nil, true
		return 0
	}
	r.left = r.left[size:]
	return n
}

func (r *reader) text() string {
	n := r.number()
	if n > uint64(len(r.left)) {
		r.left, r.bad = nil, true
		return ""
	}
	s := string(r.left[:n])
	r.left = r.left[n:]
	return s
}

// ReadMessage reads a frame from a sender. Nothing in it is checked but its form. Data is a
// part of the frame. The error is a *LimitError if the form is right but the message too large.
func ReadMessage(frame []byte) (Message, error) {
	r := reader{left: frame}
	m := Message{ID: r.number(), Room: bus.RoomID(r.text()), Topic: r.text()}
	n := r.number()
	if n > bus.MaxHeaders {
		return Message{}, &LimitError{m.ID, reasonHeaders}
	}
	m.Header = make(map[string][]string, n)
	for range n {
		name := r.text()
		m.Header[name] = []string{r.text()}
	}
	if r.bad {
		return Message{}, errFrame
	}
	if m.Data = r.left; len(m.Data) > MaxPayload {
		return Message{}, &LimitError{m.ID, reasonPayload}
	}
	return m, nil
}

// Answer is the answer to the message with the same ID.
type Answer struct {
	ID uint64
	bus.Recorded
}

func (a Answer) appendTo(b []byte) []byte {
	known := uint64(0)
	if a.Duplicate {
		known = 1
	}
	b = binary.AppendUvarint(binary.AppendUvarint(binary.AppendUvarint(b, a.ID), a.Seq), known)
	return text(text(text(b, string(a.Code)), a.Detail), a.Leader)
}

// ReadAnswer reads a frame from a recorder.
func ReadAnswer(frame []byte) (Answer, error) {
	r := reader{left: frame}
	a := Answer{ID: r.number()}
	a.Seq, a.Duplicate = r.number(), r.number() == 1
	a.Code, a.Detail, a.Leader = bus.Code(r.text()), r.text(), r.text()
	if r.bad || a.Seq == 0 && a.Code == "" {
		return Answer{}, errFrame
	}
	return a, nil
}
