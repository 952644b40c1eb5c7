package manual

import (
	"errors"
	"io"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"unibus.internal/test/cluster"
)

// A terminal runs one command on a pseudo-terminal of 80 columns, because unibusctl prints other text into a pipe.
type terminal struct {
	cmd    *exec.Cmd
	screen cluster.Buffer
	shown  int           // bytes of the screen that the page has dealt with
	done   chan struct{} // closed when the command has ended
	err    error
}

func startInTerminal(t *testing.T, cmd *exec.Cmd) *terminal {
	t.Helper()
	master, slave, err := openPTY()
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = slave.Close() }()
	cmd.Stdin, cmd.Stdout, cmd.Stderr = slave, slave, slave
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	term := &terminal{cmd: cmd, done: make(chan struct{})}
	go func() {
		defer close(term.done)
		defer func() { _ = master.Close() }()
		_, _ = io.Copy(&term.screen, master) // ends with EIO
		term.err = cmd.Wait()
	}()
	t.Cleanup(term.stop)
	return term
}

func openPTY() (master, slave *os.File, err error) {
	if master, err = os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0); err != nil {
		return nil, nil, err
	}
	fd := int(master.Fd())
	number, err := unix.IoctlGetInt(fd, unix.TIOCGPTN)
	err = errors.Join(err, unix.IoctlSetPointerInt(fd, unix.TIOCSPTLCK, 0), unix.IoctlSetWinsize(fd, unix.TIOCSWINSZ, &unix.Winsize{Row: 50, Col: 80}))
	if err == nil {
		slave, err = os.OpenFile("/dev/pts/"+strconv.Itoa(number), os.O_RDWR|unix.O_NOCTTY, 0)
	}
	if err != nil {
		return nil, nil, errors.Join(err, master.Close())
	}
	return master, slave, nil
}

func (term *terminal) hasEnded() bool {
	select {
	case <-term.done:
		return true
	default:
		return false
	}
}

func (term *terminal) stop() {
	if !term.hasEnded() {
		_ = syscall.Kill(-term.cmd.Process.Pid, syscall.SIGKILL)
	}
}

var controlPattern = regexp.MustCompile(`\x1b\[[0-9;?]*[a-zA-Z]`)

// visibleLines returns what stays on the screen: no colours, and no progress line that a later one has overwritten.
func visibleLines(raw string) (lines []string) {
	for line := range strings.Lines(controlPattern.ReplaceAllString(raw, "")) {
		line = strings.TrimRight(line, "\r\n")
		lines = append(lines, strings.TrimRight(line[strings.LastIndex(line, "\r")+1:], " "))
	}
	for len(lines) > 0 && lines[len(lines)-1] == "" {
		lines = lines[:len(lines)-1]
	}
	return lines
}
