package remote

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"sync"
	"time"
)

const (
	// sharedIdleTime ends the connections of a killed run.
	sharedIdleTime = "60s"
	// sshWaitDelay limits the wait for the pipes of an ssh that has ended. A shared connection may keep them open.
	sshWaitDelay = 5 * time.Second
)

// socketDirPattern matches the paths that need no quotes for ssh, and leave space for the name of a socket.
var socketDirPattern = regexp.MustCompile(`^/[\w/.+-]{1,78}$`)

// sharedLogins has one ssh connection for each node. A change calls a node dozens of times, and each login costs round trips, perhaps
// the touch of a key, and a count of the firewall's rate limit.
type sharedLogins struct {
	mu      sync.Mutex
	dir     string // of the sockets; only the operator can enter it
	options map[login][]string
}

type login struct{ config, address string }

type sharedLoginsKey struct{}

// ShareLogins returns a context in which all calls of a node use one ssh connection, until end is called.
func ShareLogins(ctx context.Context) (shared context.Context, end func()) {
	s := &sharedLogins{options: map[login][]string{}}
	return context.WithValue(ctx, sharedLoginsKey{}, s), func() { s.close(context.WithoutCancel(ctx)) }
}

// sharedOptions is sshOptions for a call that may use a shared connection. If that has ended, ssh makes a new one.
func (h *Host) sharedOptions(ctx context.Context) []string {
	s, ok := ctx.Value(sharedLoginsKey{}).(*sharedLogins)
	if !ok || runtime.GOOS == "windows" {
		return h.sshOptions()
	}
	key := login{h.transport.SSHConfig, h.SSH}
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, isKnown := s.options[key]; !isKnown {
		s.options[key] = s.newOptions(ctx, h)
	}
	return append(h.sshOptions(), s.options[key]...)
}

// newOptions returns nil if the connection cannot be shared, or the operator shares it already: theirs may be the only way in.
func (s *sharedLogins) newOptions(ctx context.Context, h *Host) []string {
	settings, _ := h.sshSettings(ctx) // the command itself reports a faulty configuration
	if settings.Get("controlmaster") != "false" || settings.Get("controlpath") != "" {
		return nil
	}
	if s.dir == "" {
		s.dir, _ = os.MkdirTemp("", "unibus-ssh-")
	}
	if !socketDirPattern.MatchString(s.dir) {
		return nil
	}
	socket := filepath.Join(s.dir, strconv.Itoa(len(s.options)))
	return []string{"-o", "ControlMaster=auto", "-o", "ControlPath=" + socket, "-o", "ControlPersist=" + sharedIdleTime}
}

func (s *sharedLogins) close(ctx context.Context) {
	s.mu.Lock()
	defer s.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, sshWaitDelay)
	defer cancel()
	for key, options := range s.options {
		if options != nil {
			_ = exec.CommandContext(ctx, "ssh", slices.Concat(options, []string{"-O", "exit", "--", key.address})...).Run() // or else it idles out
		}
	}
	_ = os.RemoveAll(s.dir)
}

// sshCommand returns the command that runs remote in the node's login shell.
func (h *Host) sshCommand(ctx context.Context, remote string) *exec.Cmd {
	own := h.At(h.Login(ctx))
	cmd := exec.CommandContext(ctx, "ssh", append(own.sharedOptions(ctx), "--", own.SSH, remote)...)
	cmd.WaitDelay = sshWaitDelay
	return cmd
}
