package proxy

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"

	"unibus.internal/internal/natsd/natswire"
)

// source is the reading side of a connection.
type source struct {
	*bufio.Reader
	beforeRead func() error  // may be nil
	readSteps  atomic.Uint64 // incremented before and after each read, so it is odd while a read is waiting
}

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(data []byte) (int, error) { return f(data) }

// newSource returns a buffered reader for conn that calls beforeRead before each read from conn. It increments
// readSteps before and after each read, so that an odd value shows that a read is waiting.
func newSource(conn io.Reader) *source {
	s := new(source)
	s.Reader = bufio.NewReaderSize(readerFunc(func(data []byte) (int, error) {
		if s.beforeRead != nil {
			if err := s.beforeRead(); err != nil {
				return 0, err
			}
		}
		s.readSteps.Add(1)
		defer s.readSteps.Add(1)
		return conn.Read(data)
	}), maxLineSize)
	return s
}

// sink is the writing side of a connection. It collects the operations from one read into one write. It borrows its
// buffer from a pool, so that an idle connection has none.
type sink struct {
	buffers *sync.Pool // of *[]byte

	mu       sync.Mutex // held for a whole operation
	conn     io.Writer
	pending  *[]byte
	isBroken bool // the input ended in the middle of a message, so further data would become part of it
}

var errWrite = errors.New("cannot write to the connection")

func newBufferPool() *sync.Pool { return &sync.Pool{New: func() any { return new([]byte) }} }

// Write appends data to the buffer, which flush sends. It never fails.
func (s *sink) Write(data []byte) (int, error) {
	if len(data) == 0 {
		return 0, nil
	}
	if s.pending == nil {
		s.pending, _ = s.buffers.Get().(*[]byte)
	}
	*s.pending = append(*s.pending, data...)
	return len(data), nil
}

// flush writes the buffered data to the connection, and returns the buffer to the pool. The caller must hold s.mu.
func (s *sink) flush() error {
	if s.pending == nil {
		return nil
	}

	_, err := s.conn.Write(*s.pending)
	*s.pending = (*s.pending)[:0]
	s.buffers.Put(s.pending)
	s.pending = nil
	if err != nil {
		return fmt.Errorf("%w: %w", errWrite, err)
	}
	return nil
}

// inject sends the proxy's own operations between two relayed ones. It gets them by calling operations with the lock
// held.
func (s *sink) inject(operations func() []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.isBroken { // a message was cut off, so further data would become part of it
		return
	}
	_, _ = s.Write(operations())
	_ = s.flush() // the connection's reader will notice a failure
}

// staticOps wraps operations that are known in advance, for inject.
func staticOps[T string | []byte](operations T) func() []byte {
	return func() []byte { return []byte(operations) }
}

// lineFilter returns what to forward for a protocol line, and the size of the payload that follows it. It is called
// with the sink's lock held.
type lineFilter func(line []byte) (forward []byte, payloadSize int, err error)

// relay copies NATS protocol operations from in to out, through filter, until either side fails. It returns that error.
// line is a first protocol line that the caller has already read, or nil.
func relay(out *sink, in *source, line []byte, filter lineFilter) (err error) {
	// out is flushed before each read from the network. That way the proxy buffers no more than one read, and a slow
	// receiver slows the sender down.
	//
	// Flushing needs out.mu. Reads happen in two places: readLine runs without that lock, but passOperation locks it
	// and may then read a payload. The flag tells the two apart, so that the hook doesn't lock twice.
	isInPassOperation := false
	in.beforeRead = func() error {
		if !isInPassOperation {
			out.mu.Lock()
			defer out.mu.Unlock()
		}
		return out.flush()
	}

	if line == nil {
		line, err = readLine(in.Reader)
	}
	for err == nil {
		isInPassOperation = true
		err = passOperation(out, in, line, filter)
		isInPassOperation = false
		if err == nil {
			line, err = readLine(in.Reader)
		}
	}

	// There will be no more reads, so call the hook by hand to flush the last operations.
	_ = in.beforeRead()
	return err
}

// passOperation forwards one operation to out: the protocol line as filter returns it, and then its payload from in.
func passOperation(out *sink, in *source, line []byte, filter lineFilter) error {
	out.mu.Lock()
	defer out.mu.Unlock()

	forward, payloadSize, err := filter(line)
	if err != nil {
		return err
	}

	_, _ = out.Write(forward) // only flush can fail
	err = natswire.CopyPayload(out, in.Reader, payloadSize)
	out.isBroken = err != nil // if the payload was cut off, nothing more may be sent
	return err
}
