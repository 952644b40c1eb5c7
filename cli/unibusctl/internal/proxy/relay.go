package proxy

import (
	"bufio"
	"io"
	"sync"

	"unibus.internal/internal/natswire"
)

// source is the reading side of a connection.
type source struct {
	*bufio.Reader
	beforeRead func() error // may be nil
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
		return conn.Read(data)
	}), maxLineSize)
	return s
}

// sink gathers the operations of one read into one write. It borrows its buffer, so that an idle connection has none.
type sink struct {
	conn    io.Writer
	buffers *sync.Pool // of *[]byte
	pending *[]byte
}

func newBufferPool() *sync.Pool { return &sync.Pool{New: func() any { return new([]byte) }} }

func (s *sink) Write(data []byte) (int, error) {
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
	return err
}

// lineFilter returns what is passed on for a control line, and the size of the payload that follows it.
type lineFilter func(line []byte) (passed []byte, payload int, err error)

// relay passes operations on until one side fails, and returns that error. It begins with line, which may be nil. Before each read
// it writes all that it has, so it holds no more than one read has brought, and a slow reader slows the writer down.
func relay(out *sink, in *source, line []byte, filter lineFilter) (err error) {
	in.beforeRead = out.flush
	if line == nil {
		line, err = readLine(in.Reader)
	}
	for err == nil {
		if err = passOperation(out, in, line, filter); err == nil {
			line, err = readLine(in.Reader)
		}
	}
	_ = out.flush() // what came before a wrong line
	return err
}

func passOperation(out *sink, in *source, line []byte, filter lineFilter) error {
	passed, payload, err := filter(line)
	if err != nil {
		return err
	}
	_, _ = out.Write(passed) // only flush can fail
	return natswire.CopyPayload(out, in.Reader, payload)
}
