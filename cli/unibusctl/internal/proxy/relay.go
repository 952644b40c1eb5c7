package proxy

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"

	"unibus.internal/internal/natswire"
)

// source is the reading side of a connection.
type source struct {
	*bufio.Reader
	beforeRead func() error  // may be nil
	steps      atomic.Uint64 // rises before and after each read
}

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(data []byte) (int, error) { return f(data) }

func newSource(conn io.Reader) *source {
	s := new(source)
	s.Reader = bufio.NewReaderSize(readerFunc(func(data []byte) (int, error) {
		if s.beforeRead != nil {
			if err := s.beforeRead(); err != nil {
				return 0, err
			}
		}
		s.steps.Add(1)
		defer s.steps.Add(1)
		return conn.Read(data)
	}), maxLineSize)
	return s
}

// sink gathers the operations of one read into one write. It borrows its buffer, so that an idle connection has none.
type sink struct {
	buffers *sync.Pool // of *[]byte

	mu       sync.Mutex // held for a whole operation
	conn     io.Writer
	pending  *[]byte
	hasEnded bool // within a message, which anything further would become part of
}

var errWrite = errors.New("cannot write to the connection")

func newBufferPool() *sync.Pool { return &sync.Pool{New: func() any { return new([]byte) }} }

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

// insert sends operations of the proxy between two that are relayed. It calls operations under the lock.
func (s *sink) insert(operations func() []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.hasEnded {
		return
	}
	_, _ = s.Write(operations())
	_ = s.flush() // the connection's reader sees its end
}

func fixed[T string | []byte](operations T) func() []byte {
	return func() []byte { return []byte(operations) }
}

// lineFilter returns what is passed on for a control line, and the size of the payload that follows it. It runs under the
// lock of the sink.
type lineFilter func(line []byte) (passed []byte, payload int, err error)

// relay passes operations on until one side fails, and returns that error. It begins with line, which may be nil. Before each read
// it writes all that it has, so it holds no more than one read has brought, and a slow reader slows the writer down.
func relay(out *sink, in *source, line []byte, filter lineFilter) (err error) {
	isInOperation := false
	in.beforeRead = func() error {
		if !isInOperation {
			out.mu.Lock()
			defer out.mu.Unlock()
		}
		return out.flush()
	}
	if line == nil {
		line, err = readLine(in.Reader)
	}
	for err == nil {
		isInOperation = true
		err = passOperation(out, in, line, filter)
		isInOperation = false
		if err == nil {
			line, err = readLine(in.Reader)
		}
	}
	_ = in.beforeRead() // what came before a wrong line
	return err
}

func passOperation(out *sink, in *source, line []byte, filter lineFilter) error {
	out.mu.Lock()
	defer out.mu.Unlock()
	passed, payload, err := filter(line)
	if err != nil {
		return err
	}
	_, _ = out.Write(passed) // only flush can fail
	err = natswire.CopyPayload(out, in.Reader, payload)
	out.hasEnded = err != nil
	return err
}
