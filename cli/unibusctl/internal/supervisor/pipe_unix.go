//go:build unix

package supervisor

import (
	"io"
	"os"
	"syscall"
	"time"
)

// maxPipeBytes is the most that a pipe holds, unless root has raised the limit.
const maxPipeBytes = 1 << 20

// outputPipe copies the stdout or stderr of a command to a writer. Unlike the pipes of os/exec, it can stay open for
// processes that outlive the command.
type outputPipe struct {
	readEnd, writeEnd *os.File
	dest              io.Writer
	copied            chan error
}

func newOutputPipe(dest io.Writer) (*outputPipe, error) {
	readEnd, writeEnd, err := os.Pipe()
	if err != nil {
		return nil, &StartError{err}
	}
	if dest == nil {
		dest = io.Discard
	}
	return &outputPipe{readEnd: readEnd, writeEnd: writeEnd, dest: dest, copied: make(chan error, 1)}, nil
}

// startCopy starts copying the pipe in the background. Call it once the command has its own copy of the write end.
func (p *outputPipe) startCopy() {
	_ = p.writeEnd.Close() // nothing was written here
	go func() {
		_, err := io.Copy(p.dest, p.readEnd)
		p.copied <- err
	}()
}

// finishCopy waits until the output ends or the deadline has passed. isOpen reports whether some process still has the
// pipe open for writing.
func (p *outputPipe) finishCopy(deadline time.Time) (isOpen bool) {
	_ = p.readEnd.SetReadDeadline(deadline) // pipes support it
	if <-p.copied == nil {                  // the goroutine that copies the output has reached EOF
		return false
	}
	// On a busy host, the deadline can pass before all of the command's output is read. Drain what is left in the pipe
	// with raw non-blocking reads, which ignore the deadline.
	raw, err := p.readEnd.SyscallConn()
	if err != nil {
		return true
	}
	isOpen = true
	_ = raw.Control(func(fd uintptr) { // it fails only for a closed file
		for buf := make([]byte, maxPipeBytes); len(buf) > 0; { // read at most one full pipe, because a writer may keep adding more
			n, err := syscall.Read(int(fd), buf)
			if n <= 0 {
				isOpen = err != nil // EOF gives no error; an empty pipe with a writer gives EAGAIN
				return
			}
			_, _ = p.dest.Write(buf[:n]) // the writer is responsible for its own errors
			buf = buf[n:]
		}
	})
	return isOpen
}

func (p *outputPipe) close() {
	_ = p.readEnd.Close()
	_ = p.writeEnd.Close() // it is closed already if the command has started
}
