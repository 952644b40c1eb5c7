// Package line implements publish streams ("lines"), a fast path for publishing many messages to durable rooms. A
// publish stream connects one user directly to a node's recorder, the component that stores room messages. Traffic
// between the two bypasses nats-server.
//
// This package is for server code only. Applications should use [unibus.internal/bus/client].
//
// The client sends a signed GET /v1/line, and the node upgrades the connection with status 101. The client then sends
// message frames, and the node replies with acknowledgement frames. Frames don't identify their sender, so the
// signature of the GET request has to authenticate all of them. For that reason, the signature is bound to the TLS
// connection (see ChannelBinding).
//
// Publish streams are only an optimization. If anything goes wrong, either side closes the stream, and the client
// republishes its unacknowledged messages on the room's ordinary NATS subjects.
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
	"unibus.internal/bus/wire/protocol"
)

const (
	// MaxPayload is the largest message payload that a publish stream carries. Larger messages would be no faster there
	// than over NATS.
	MaxPayload = 64 << 10
	// lengthSize is the size of the big-endian length before each frame.
	lengthSize = 4
	// maxFrameSize is the largest valid frame: MaxPayload plus room for the topic and the headers.
	maxFrameSize = MaxPayload + 8<<10
	// maxSkippedFrame is the size up to which an oversized frame is skipped and answered with an error. A larger length
	// means that the stream is corrupt.
	maxSkippedFrame = 64 << 20
	// writeTimeout is how long a write may block because the peer does not read.
	writeTimeout = 10 * time.Second
	// maxIdleBufferSize is the largest write buffer that an idle connection keeps.
	maxIdleBufferSize = 32 << 10

	tlsExporterLabel = "EXPERIMENTAL unibus line"
	bindingSize      = 32
)

// Protocol is the value of the HTTP Upgrade header that both sides send.
const Protocol = "unibus-line"

var errBadFrame = errors.New("invalid frame on a publish stream")

// ChannelBinding returns a TLS channel binding: a value that only the two ends of the connection know. The
// signed request contains it, so that neither a load balancer that terminates TLS nor an
// eavesdropper can replay the request on another connection.
func ChannelBinding(c *tls.ConnectionState) (string, error) {
	raw, err := c.ExportKeyingMaterial(tlsExporterLabel, nil, bindingSize)
	return base64.RawURLEncoding.EncodeToString(raw), err
}

// Frame is a Message or an Ack.
type Frame interface {
	appendTo(b []byte) []byte
}

// Outbox sends frames without blocking the caller. Frames that are queued during a write are batched into the next one.
type Outbox struct {
	conn     net.Conn
	maxBytes int // limit of queued bytes

	mu            sync.Mutex
	queued, spare []byte
	writing       bool
	err           error
	onFinish      func() // see Finish
}

// NewOutbox returns an empty Outbox that queues up to maxBytes.
func NewOutbox(conn net.Conn, maxBytes int) *Outbox { return &Outbox{conn: conn, maxBytes: maxBytes} }

// Put queues a frame for sending. It returns false if the peer does not keep up, or has disconnected.
func (o *Outbox) Put(f Frame) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.err != nil || o.onFinish != nil || len(o.queued) >= o.maxBytes {
		return false
	}

	// Append the frame after a placeholder for its length, then fill in the length.
	frameStart := len(o.queued)
	o.queued = f.appendTo(binary.BigEndian.AppendUint32(o.queued, 0))
	binary.BigEndian.PutUint32(o.queued[frameStart:], uint32(len(o.queued)-frameStart-lengthSize))

	if !o.writing {
		o.writing = true
		go o.writeLoop()
	}
	return true
}

// Finish arranges for done to be called once all queued frames are sent, or sending has failed. Put accepts no more
// frames after Finish.
func (o *Outbox) Finish(done func()) {
	o.mu.Lock()
	o.onFinish = done
	busy := o.writing
	o.mu.Unlock()

	// If writeLoop is running, it calls done when it exits.
	if !busy {
		done()
	}
}

// writeLoop writes the queued frames to the connection, until the queue is empty or a write fails. A failure closes the
// connection. On exit, it calls the callback that was passed to Finish, if any.
func (o *Outbox) writeLoop() {
	o.mu.Lock()
	for len(o.queued) > 0 && o.err == nil {
		// Swap the buffers, so that Put can queue more frames during the write.
		batch := o.queued
		o.queued = o.spare[:0]
		o.mu.Unlock()

		_ = o.conn.SetWriteDeadline(time.Now().Add(writeTimeout)) // fails only if the connection is closed
		_, err := o.conn.Write(batch)

		o.mu.Lock()
		o.err = err
		o.spare = batch
		if cap(batch) > maxIdleBufferSize {
			o.spare = nil
		}
	}

	o.writing = false
	onFinish := o.onFinish
	err := o.err
	o.mu.Unlock()
	if err != nil {
		ForceClose(o.conn) // so that the reader notices
	}
	if onFinish != nil {
		onFinish()
	}
}

// ForceClose closes c immediately. For a TLS connection it closes the underlying connection, because tls.Conn.Close can
// block on the peer.
func ForceClose(c net.Conn) {
	if t, ok := c.(*tls.Conn); ok {
		c = t.NetConn()
	}
	_ = c.Close()
}

// Read reads the next length-prefixed frame from in and returns its contents. It uses buf if that is large enough, and
// allocates a new buffer otherwise.
func Read(in *bufio.Reader, buf []byte) ([]byte, error) {
	head, err := in.Peek(lengthSize)
	if err != nil {
		return nil, err
	}
	size := binary.BigEndian.Uint32(head)
	if size > maxFrameSize {
		return nil, errBadFrame
	}

	_, _ = in.Discard(lengthSize) // cannot fail after Peek
	if int(size) > cap(buf) {
		buf = make([]byte, size)
	}
	_, err = io.ReadFull(in, buf[:size])
	return buf[:size], err
}

// LimitError reports that a message exceeds a limit of publish streams. The connection is intact, and the sender should
// get Reason as the response to the message with this ID.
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

// NextMessage reads the next message from in, and returns it with the size of its frame. After a *LimitError the stream
// is still usable, and the caller can read the next message. An oversized frame is skipped without being buffered.
func NextMessage(in *bufio.Reader) (m Message, size int, err error) {
	frame, err := Read(in, nil)
	if errors.Is(err, errBadFrame) { // Read has left the frame in the buffer
		return Message{}, 0, skipFrame(in)
	}
	if err != nil {
		return Message{}, 0, err
	}
	m, err = ReadMessage(frame)
	return m, len(frame), err
}

// skipFrame discards a frame that is larger than maxFrameSize, and returns a *LimitError for its message. It returns
// errBadFrame if the frame is corrupt.
func skipFrame(in *bufio.Reader) error {
	// Read the frame's length and its first field, the message ID, which the error response needs.
	head, err := in.Peek(lengthSize + binary.MaxVarintLen64)
	if err != nil {
		return err
	}
	size := int64(binary.BigEndian.Uint32(head))
	id, idLength := binary.Uvarint(head[lengthSize:])
	if idLength <= 0 || size > maxSkippedFrame {
		return errBadFrame
	}

	if _, err := io.CopyN(io.Discard, in, lengthSize+size); err != nil {
		return err
	}
	return &LimitError{id, reasonFrame}
}

// HasBufferedFrame reports whether the next frame is completely buffered, so that Read will not block.
func HasBufferedFrame(in *bufio.Reader) bool {
	if in.Buffered() < lengthSize {
		return false
	}
	head, _ := in.Peek(lengthSize)
	size := binary.BigEndian.Uint32(head)
	return size <= maxFrameSize && in.Buffered() >= lengthSize+int(size)
}

// Message is a message that a client sends over a publish stream, to be stored in a durable room.
type Message struct {
	ID     uint64 // matches the message to its Ack
	Room   bus.RoomID
	Topic  string
	Header map[string][]string // each has one value
	Data   []byte
}

func appendString(b []byte, s string) []byte {
	return append(binary.AppendUvarint(b, uint64(len(s))), s...)
}

func (m Message) appendTo(b []byte) []byte {
	b = appendString(appendString(binary.AppendUvarint(b, m.ID), string(m.Room)), m.Topic)
	b = binary.AppendUvarint(b, uint64(len(m.Header)))
	for name, values := range m.Header {
		b = appendString(appendString(b, name), values[0])
	}
	return append(b, m.Data...)
}

// frameReader decodes the fields of a frame. After an error it returns zero values.
type frameReader struct {
	rest   []byte
	failed bool
}

func (r *frameReader) readUvarint() uint64 {
	n, size := binary.Uvarint(r.rest)
	if size <= 0 {
		r.rest = nil
		r.failed = true
		return 0
	}
	r.rest = r.rest[size:]
	return n
}

func (r *frameReader) readString() string {
	n := r.readUvarint()
	if n > uint64(len(r.rest)) {
		r.rest = nil
		r.failed = true
		return ""
	}
	s := string(r.rest[:n])
	r.rest = r.rest[n:]
	return s
}

// ReadMessage decodes a frame as a Message. It checks only the encoding, not the values of the fields. The returned
// Data aliases frame. If the frame is well-formed but the message is too large, the error is a *LimitError.
func ReadMessage(frame []byte) (Message, error) {
	r := frameReader{rest: frame}
	m := Message{ID: r.readUvarint(), Room: bus.RoomID(r.readString()), Topic: r.readString()}

	headerCount := r.readUvarint()
	if headerCount > bus.MaxHeaders {
		return Message{}, &LimitError{m.ID, reasonHeaders}
	}
	m.Header = make(map[string][]string, headerCount)
	for range headerCount {
		name := r.readString()
		m.Header[name] = []string{r.readString()}
	}
	if r.failed {
		return Message{}, errBadFrame
	}

	m.Data = r.rest
	if len(m.Data) > MaxPayload {
		return Message{}, &LimitError{m.ID, reasonPayload}
	}
	return m, nil
}

// Ack is a node's response to the Message with the same ID. It either confirms that the message is stored or reports an
// error.
type Ack struct {
	ID uint64
	protocol.Recorded
}

func (a Ack) appendTo(b []byte) []byte {
	duplicate := uint64(0)
	if a.Duplicate {
		duplicate = 1
	}
	b = binary.AppendUvarint(binary.AppendUvarint(binary.AppendUvarint(b, a.ID), a.Seq), duplicate)
	return appendString(appendString(appendString(b, string(a.Code)), a.Detail), a.Leader)
}

// ReadAck decodes a frame as an Ack.
func ReadAck(frame []byte) (Ack, error) {
	r := frameReader{rest: frame}
	a := Ack{ID: r.readUvarint()}
	a.Seq = r.readUvarint()
	a.Duplicate = r.readUvarint() == 1
	a.Code = bus.Code(r.readString())
	a.Detail = r.readString()
	a.Leader = r.readString()

	// A valid Ack has either a sequence number or an error code.
	if r.failed || (a.Seq == 0 && a.Code == "") {
		return Ack{}, errBadFrame
	}
	return a, nil
}
