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
	// sharedIdleTime is how long an idle shared connection stays open, so that those of a killed command eventually
	// close.
	sharedIdleTime = "60s"
	// sshWaitDelay limits the wait for the pipes of an ssh process that has exited. A shared connection may keep them
	// open.
	sshWaitDelay = 5 * time.Second
)

// socketDirPattern matches the paths that need no quotes for ssh, and leave space for the name of a socket.
var socketDirPattern = regexp.MustCompile(`^/[\w/.+-]{1,78}$`)

// sharedConnections keeps one multiplexed ssh connection to each node. A change calls a node dozens of times, and each
// login costs round trips, may require touching a hardware key, and counts toward the firewall's rate limit.
type sharedConnections struct {
	mu      sync.Mutex
	dir     string                     // holds the control sockets; only the operator can access it
	options map[connectionKey][]string // the ssh options that select each connection; nil if it isn't shared
}

type connectionKey struct{ config, address string }

type sharedConnectionsKey struct{}

// ShareLogins returns a context in which all calls to a node share one ssh connection. Call closeAll to close the
// connections.
func ShareLogins(ctx context.Context) (sharedCtx context.Context, closeAll func()) {
	s := &sharedConnections{options: map[connectionKey][]string{}}
	return context.WithValue(ctx, sharedConnectionsKey{}, s), func() { s.close(context.WithoutCancel(ctx)) }
}

// sharedOptions returns the ssh options for a call to this node. If ctx comes from ShareLogins, they include the
// options that reuse one connection, except on Windows. If that connection has closed, ssh opens a new one.
func (h *Host) sharedOptions(ctx context.Context) []string {
	s, ok := ctx.Value(sharedConnectionsKey{}).(*sharedConnections)
	if !ok || runtime.GOOS == "windows" {
		return h.sshOptions()
	}

	key := connectionKey{h.transport.SSHConfig, h.SSH}
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, isKnown := s.options[key]; !isKnown {
		s.options[key] = s.newOptions(ctx, h)
	}
	return append(h.sshOptions(), s.options[key]...)
}

// newOptions returns the ssh options that create and reuse a control socket for h. It returns nil if no socket can be
// created, or if the operator's ssh configuration already shares connections, because their existing connection may be
// the only way to log in.
func (s *sharedConnections) newOptions(ctx context.Context, h *Host) []string {
	settings, _ := h.sshSettings(ctx) // the actual ssh call reports a faulty configuration
	if settings.Get("controlmaster") != "false" || settings.Get("controlpath") != "" {
		return nil
	}

	if s.dir == "" {
		s.dir, _ = os.MkdirTemp("", "unibus-ssh-") // on error, the empty path fails the check below
	}
	if !socketDirPattern.MatchString(s.dir) { // the path must be short enough for a socket, and need no quoting
		return nil
	}

	socket := filepath.Join(s.dir, strconv.Itoa(len(s.options)))
	return []string{"-o", "ControlMaster=auto", "-o", "ControlPath=" + socket, "-o", "ControlPersist=" + sharedIdleTime}
}

// close shuts down the shared ssh connections and removes their sockets.
func (s *sharedConnections) close(ctx context.Context) {
	s.mu.Lock()
	defer s.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, sshWaitDelay)
	defer cancel()

	for key, options := range s.options {
		if options != nil {
			// If this fails, the connection closes after sharedIdleTime.
			_ = exec.CommandContext(ctx, "ssh", slices.Concat(options, []string{"-O", "exit", "--", key.address})...).Run()
		}
	}
	_ = os.RemoveAll(s.dir)
}

// sshCommand returns the ssh command that runs remoteCommand in the node's login shell, using the operator's login.
func (h *Host) sshCommand(ctx context.Context, remoteCommand string) *exec.Cmd {
	target := h.At(h.Login(ctx))
	cmd := exec.CommandContext(ctx, "ssh", append(target.sharedOptions(ctx), "--", target.SSH, remoteCommand)...)
	cmd.WaitDelay = sshWaitDelay
	return cmd
}
