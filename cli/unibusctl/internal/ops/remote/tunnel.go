package remote

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os/exec"
	"strings"
	"time"
)

// ErrNoTunnel marks a failure of ssh itself, which says nothing about the port behind it.
var ErrNoTunnel = errors.New("ssh has failed")

const (
	// loginTimeout limits an ssh login, which may pass a jump host.
	loginTimeout = 15 * time.Second

	// relayCommand joins ssh's streams to a host and a port, for at most a minute. Unlike ssh -W, it says when it is connected,
	// so that a closed port is not taken for a server that refuses a certificate.
	relayCommand = `timeout 60 bash -c 'exec 3<>/dev/tcp/%s/%s || exit 1; echo; echo connected; cat <&0 >&3 2>/dev/null & cat <&3; exit 0'`
	// exitNotConnected is the exit code of relayCommand for a closed port.
	exitNotConnected = 1
)

// tunnel is a TCP connection that a node has opened for this machine.
type tunnel struct {
	net.Conn
	stop    context.CancelFunc
	ended   chan struct{}
	failure error // why the relay has ended, unless the port has closed the connection; set before ended is closed
}

// dialTunnel connects from the node to an address of the inventory. ctx limits only the dial.
func (h *Host) dialTunnel(ctx context.Context, address string) (net.Conn, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	life, stop := context.WithCancel(context.WithoutCancel(ctx))
	near, far := net.Pipe()
	t := &tunnel{Conn: near, stop: stop, ended: make(chan struct{})}
	cmd := h.sshCommand(life, fmt.Sprintf(relayCommand, host, port))
	connected := make(chan struct{})
	go func() {
		t.failure = relay(cmd, far, connected)
		close(t.ended)
		_ = far.Close()
	}()
	select {
	case <-connected:
		return t, nil
	case <-t.ended:
		if err = t.failure; err == nil { // the port has closed the connection at once
			return t, nil
		}
	case <-ctx.Done():
		err = fmt.Errorf("%w: %w", ErrNoTunnel, ctx.Err())
	}
	_ = t.Close()
	return nil, err
}

// relay runs ssh, and copies between it and conn. It closes connected once the node has reached the port.
func relay(cmd *exec.Cmd, conn net.Conn, connected chan<- struct{}) error {
	stderr := limitedBuffer{limit: maxStderrBytes, discardOverflow: true}
	cmd.Stderr = &stderr
	cmd.WaitDelay = time.Second // a shared connection of ssh may keep stderr open
	stdin, inErr := cmd.StdinPipe()
	stdout, outErr := cmd.StdoutPipe()
	if err := errors.Join(inErr, outErr); err != nil {
		return fmt.Errorf("%w: %w", ErrNoTunnel, err)
	}
	cmd.Cancel = func() error { // a shared connection would keep the pipes open
		_ = stdin.Close()
		_ = stdout.Close()
		return cmd.Process.Kill()
	}
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("%w: %w", ErrNoTunnel, err)
	}
	output := bufio.NewReader(io.LimitReader(stdout, maxStdoutBytes))
	isConnected := skipToLine(output, "connected\n") // the profile of the login shell may print something first
	if isConnected {
		close(connected)
		go func() {
			_, _ = io.Copy(stdin, conn)
			_, _ = io.Copy(io.Discard, conn) // a writer must not block while the port's last words are unread
		}()
		_, _ = io.Copy(conn, output)
	}
	_ = cmd.Wait() // the exit code says more
	lines := strings.Split(strings.TrimSpace(stderr.String()), "\n")
	last := lines[len(lines)-1]
	switch code := cmd.ProcessState.ExitCode(); {
	case isConnected && code == 0:
		return nil
	case !isConnected && code == exitNotConnected && strings.Contains(last, "/dev/tcp/"):
		return errors.New(strings.TrimSpace(last[strings.LastIndexByte(last, ':')+1:]))
	case last == "":
		return fmt.Errorf("%w: %s", ErrNoTunnel, cmd.ProcessState)
	}
	return fmt.Errorf("%w: %s", ErrNoTunnel, last)
}

func skipToLine(r *bufio.Reader, wanted string) (isFound bool) {
	for {
		if line, err := r.ReadString('\n'); err != nil || line == wanted {
			return err == nil
		}
	}
}

func (t *tunnel) Read(p []byte) (int, error) {
	n, err := t.Conn.Read(p)
	return n, t.explain(err)
}

func (t *tunnel) Write(p []byte) (int, error) {
	n, err := t.Conn.Write(p)
	return n, t.explain(err)
}

// explain keeps a broken ssh connection from looking like one that the port has closed.
func (t *tunnel) explain(err error) error {
	select {
	case <-t.ended:
		if err != nil && t.failure != nil {
			return t.failure
		}
	default:
	}
	return err
}

func (t *tunnel) Close() error {
	t.stop()
	return t.Conn.Close()
}
