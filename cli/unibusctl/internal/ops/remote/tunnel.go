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

	// relayCommand connects ssh's stdin and stdout to a host and port, for at most a minute. Unlike ssh -W, it reports
	// when it is connected, so that a closed port isn't mistaken for a server that rejects a certificate.
	relayCommand = `timeout 60 bash -c 'exec 3<>/dev/tcp/%s/%s || exit 1; echo; echo connected; cat <&0 >&3 2>/dev/null & cat <&3; exit 0'`
	// exitNotConnected is the exit code of relayCommand for a closed port.
	exitNotConnected = 1
)

// tunnel is a TCP connection that a node has opened on behalf of this host, relayed over ssh.
type tunnel struct {
	net.Conn
	stop    context.CancelFunc
	ended   chan struct{}
	failure error // why the relay ended; nil if the port closed the connection. It is set before ended is closed.
}

// dialTunnel connects to address from the node, and relays the connection over ssh. The address must come from the
// inventory. ctx limits only the dial, not the life of the connection.
func (h *Host) dialTunnel(ctx context.Context, address string) (net.Conn, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}

	tunnelCtx, stop := context.WithCancel(context.WithoutCancel(ctx))
	callerEnd, relayEnd := net.Pipe()
	t := &tunnel{Conn: callerEnd, stop: stop, ended: make(chan struct{})}
	cmd := h.sshCommand(tunnelCtx, fmt.Sprintf(relayCommand, host, port))
	connected := make(chan struct{})
	go func() {
		t.failure = relay(cmd, relayEnd, connected)
		close(t.ended)
		_ = relayEnd.Close()
	}()

	select {
	case <-connected:
		return t, nil
	case <-t.ended:
		if err = t.failure; err == nil { // the port accepted the connection and closed it immediately
			return t, nil
		}
	case <-ctx.Done():
		err = fmt.Errorf("%w: %w", ErrNoTunnel, ctx.Err())
	}
	_ = t.Close()
	return nil, err
}

// relay runs cmd, an ssh call that makes a node connect to a TCP port (see relayCommand), and copies data between it
// and conn until it exits. It closes connected once the node has reached the port. It returns nil if the port closed
// the connection, and an error that matches ErrNoTunnel if ssh itself failed.
func relay(cmd *exec.Cmd, conn net.Conn, connected chan<- struct{}) error {
	stderr := limitedBuffer{limit: maxStderrBytes, discardOverflow: true}
	cmd.Stderr = &stderr
	cmd.WaitDelay = time.Second // with ssh's connection sharing, another process may keep stderr open
	stdin, inErr := cmd.StdinPipe()
	stdout, outErr := cmd.StdoutPipe()
	if err := errors.Join(inErr, outErr); err != nil {
		return fmt.Errorf("%w: %w", ErrNoTunnel, err)
	}

	cmd.Cancel = func() error { // close the pipes, which a shared ssh connection would keep open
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
			_, _ = io.Copy(io.Discard, conn) // keep draining, so that a writer doesn't block before it has read the port's last data
		}()
		_, _ = io.Copy(conn, output)
	}

	// Work out why ssh exited.
	_ = cmd.Wait() // the exit code below is more informative
	lines := strings.Split(strings.TrimSpace(stderr.String()), "\n")
	lastLine := lines[len(lines)-1]
	switch code := cmd.ProcessState.ExitCode(); {
	case isConnected && code == 0:
		return nil
	case !isConnected && code == exitNotConnected && strings.Contains(lastLine, "/dev/tcp/"):
		// The node couldn't connect. Keep only the end of bash's message, such as "Connection refused".
		return errors.New(strings.TrimSpace(lastLine[strings.LastIndexByte(lastLine, ':')+1:]))
	case lastLine == "":
		return fmt.Errorf("%w: %s", ErrNoTunnel, cmd.ProcessState)
	}
	return fmt.Errorf("%w: %s", ErrNoTunnel, lastLine)
}

// skipToLine reads up to and including the line wanted, which must end in a newline. It returns false if the input ends
// first.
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

// explain replaces a read or write error with the relay's failure, if there was one. That keeps a broken ssh connection
// from looking as if the port had closed the connection.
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
