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
	to                io.Writer
	copied            chan error
}

func newOutputPipe(to io.Writer) (*outputPipe, error) {
	readEnd, writeEnd, err := os.Pipe()
	if err != nil {
		return nil, &StartError{err}
	}
	if to == nil {
		to = io.Discard
	}
	return &outputPipe{readEnd: readEnd, writeEnd: writeEnd, to: to, copied: make(chan error, 1)}, nil
}

// startCopy is called once the command has its own copy of the write end.
func (p *outputPipe) startCopy() {
	_ = p.writeEnd.Close() // nothing was written here
	go func() {
		_, err := io.Copy(p.to, p.readEnd)
		p.copied <- err
	}()
}

// finishCopy copies until the output ends or the deadline has passed, and reports whether a process can still write.
func (p *outputPipe) finishCopy(deadline time.Time) (isOpen bool) {
	_ = p.readEnd.SetReadDeadline(deadline) // pipes support it
	if <-p.copied == nil {
		return false
	}
	// On a busy machine the deadline can pass before everything that the command has written is read.
	raw, err := p.readEnd.SyscallConn()
	if err != nil {
		return true
	}
	isOpen = true
	_ = raw.Control(func(fd uintptr) { // it fails only for a closed file
		for rest := make([]byte, maxPipeBytes); len(rest) > 0; {
			n, err := syscall.Read(int(fd), rest)
			if n <= 0 {
				isOpen = err != nil
				return
			}
			_, _ = p.to.Write(rest[:n]) // as with the copy, the writer keeps its own errors
			rest = rest[n:]
		}
	})
	return isOpen
}

func (p *outputPipe) close() {
	_ = p.readEnd.Close()
	_ = p.writeEnd.Close() // it is closed already if the command has started
}
