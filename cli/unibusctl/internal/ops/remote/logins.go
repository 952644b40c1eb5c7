package remote

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/term"
)

// This file decides with which login an operator reaches a node. The inventory is shared, so its login is only a default.

const (
	loginsFile   = "ssh-logins.txt"
	loginsHeader = "# Your ssh logins: a node, its addresses, and the login. See unibusctl cluster login --help.\n"
)

// ownLogins are the logins of one operator. Its maps have the keys of loginKey.
type ownLogins struct {
	dir string // of loginsFile; empty if the operator has no home

	mu      sync.Mutex
	saved   map[string]string // nil until it is needed
	unsaved map[string]string // named or found in this run
	chosen  map[string]func() string
	users   []string // to try on every node, each with its @; "" leaves the user to ssh
}

type ownLoginsKey struct{}

// WithOwnLogins returns a context in which nodes are reached by the logins that are saved in dir.
func WithOwnLogins(ctx context.Context, dir string) context.Context {
	return context.WithValue(ctx, ownLoginsKey{}, newOwnLogins(dir))
}

func newOwnLogins(dir string) *ownLogins {
	return &ownLogins{dir: dir, unsaved: map[string]string{}, chosen: map[string]func() string{}}
}

func ownLoginsOf(ctx context.Context) *ownLogins {
	if own, ok := ctx.Value(ownLoginsKey{}).(*ownLogins); ok {
		return own
	}
	return newOwnLogins("")
}

// loginKey has the addresses, so that a login serves neither another cluster, nor a node that has moved to another machine.
func loginKey(n inventory.Node) string {
	return strings.TrimSpace(n.Name + " " + n.Public + " " + n.Private)
}

// UseLogin makes login the operator's way to a node, for this run. SaveLogins makes that last.
func UseLogin(ctx context.Context, n inventory.Node, login string) {
	own := ownLoginsOf(ctx)
	own.mu.Lock()
	defer own.mu.Unlock()
	own.unsaved[loginKey(n)] = login
}

// UseWrittenLogins calls UseLogin for the rows of an inventory whose logins the operator has just typed.
func UseWrittenLogins(ctx context.Context, inv *inventory.Inventory) {
	for _, n := range inv.Nodes {
		UseLogin(ctx, n, n.SSH)
	}
}

// SearchLogins is for an operator who is new to a cluster. This run also tries the users of some logins on each node, or else the
// user of the operator's ssh configuration.
func SearchLogins(ctx context.Context, named []string) {
	own := ownLoginsOf(ctx)
	own.mu.Lock()
	defer own.mu.Unlock()
	for _, login := range named {
		user, _ := inventory.SplitLogin(login)
		own.users = append(own.users, user)
	}
	if len(named) == 0 {
		own.users = []string{""}
	}
}

// SetLogin saves a login as the operator's own, unless it fails or leads to another node.
func (h *Host) SetLogin(ctx context.Context, login string) error {
	if !inventory.IsLogin(login) {
		return term.Usagef("the ssh login %s is not in the form [USER@]HOST", term.Quote(login))
	}
	probe, err := h.At(login).Probe(ctx, nil)
	if err != nil {
		return err
	}
	if probe.Name != "" && probe.Name != h.Name {
		return bus.E(bus.Conflict, "the host at %s is node %s, not node %s", login, probe.Name, h.Name)
	}
	UseLogin(ctx, h.Node, login)
	return SaveLogins(ctx)
}

// SaveLogins stores the logins that this run has been given or has found.
func SaveLogins(ctx context.Context) error {
	own := ownLoginsOf(ctx)
	own.mu.Lock()
	defer own.mu.Unlock()
	if len(own.unsaved) == 0 {
		return nil
	}
	if err := own.write(); err != nil {
		return fmt.Errorf("cannot save your ssh logins: %w", err)
	}
	return nil
}

func (o *ownLogins) write() error {
	logins, err := o.read() // another run may have added some
	if err != nil {
		return err
	}
	maps.Copy(logins, o.unsaved)
	text := []byte(loginsHeader)
	for _, key := range slices.Sorted(maps.Keys(logins)) {
		text = fmt.Appendf(text, "%s %s\n", key, logins[key])
	}
	if err := os.MkdirAll(o.dir, 0o700); err != nil {
		return err
	}
	return term.WriteFile(filepath.Join(o.dir, loginsFile), text, 0o600, true)
}

func (o *ownLogins) read() (map[string]string, error) {
	logins := map[string]string{}
	if o.dir == "" {
		return logins, errors.New("cannot find your configuration directory: neither HOME nor XDG_CONFIG_HOME is set")
	}
	text, err := bus.ReadText(filepath.Join(o.dir, loginsFile))
	if errors.Is(err, fs.ErrNotExist) {
		return logins, nil
	}
	for line := range strings.Lines(string(text)) {
		words := strings.Fields(line)
		last := len(words) - 1
		if last > 0 && inventory.IsName(words[0]) && inventory.IsLogin(words[last]) {
			logins[strings.Join(words[:last], " ")] = words[last]
		}
	}
	return logins, err
}

// find returns the operator's own login for a node, or "". The caller holds o.mu.
func (o *ownLogins) find(n inventory.Node) string {
	if o.saved == nil {
		o.saved, _ = o.read() // SaveLogins reports that, and a failed login says which one it was
	}
	return cmp.Or(o.unsaved[loginKey(n)], o.saved[loginKey(n)])
}

// Login returns the [USER@]HOST with which this operator reaches the node. If they have logins of their own, but none for this
// node, it connects to find one.
func (h *Host) Login(ctx context.Context) string {
	if h.transport.hasExplicitLogin {
		return h.SSH
	}
	return ownLoginsOf(ctx).chooser(ctx, h)()
}

// chooser returns a function, so that a node which does not answer holds up no other.
func (o *ownLogins) chooser(ctx context.Context, h *Host) func() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	if login := o.find(h.Node); login != "" {
		return func() string { return login }
	}
	users := slices.Clone(o.users)
	for _, peer := range h.peers {
		if user, host := inventory.SplitLogin(o.find(peer)); host != "" {
			users = append(users, user)
		}
	}
	if len(users) == 0 {
		return func() string { return h.SSH }
	}
	key := loginKey(h.Node)
	if o.chosen[key] == nil {
		o.chosen[key] = sync.OnceValue(func() string { return h.tryLogins(ctx, candidateLogins(h.Node, users)) })
	}
	return o.chosen[key]
}

// candidateLogins returns the logins to try, the operator's own users first. The host of the row may be an alias that only its
// author has, so the public address follows.
func candidateLogins(n inventory.Node, users []string) (logins []string) {
	writtenUser, writtenHost := inventory.SplitLogin(n.SSH)
	if slices.Contains(users, writtenUser) {
		logins = []string{n.SSH}
	}
	for _, host := range []string{writtenHost, n.Public} {
		for _, user := range append(slices.Clone(users), writtenUser) {
			if !slices.Contains(logins, user+host) {
				logins = append(logins, user+host)
			}
		}
	}
	return logins
}

// tryLogins returns the first login that leads to root. If none does, it returns the one whose failure says most.
func (h *Host) tryLogins(ctx context.Context, logins []string) string {
	isSilent := map[string]bool{}
	refused := ""
	for _, login := range logins {
		_, host := inventory.SplitLogin(login)
		if isSilent[host] {
			continue
		}
		stderr := limitedBuffer{limit: maxStderrBytes, discardOverflow: true}
		attempt, cancel := context.WithTimeout(ctx, loginTimeout)
		cmd := h.At(login).sshCommand(attempt, rootShellCommand)
		cmd.Stderr = &stderr
		err := cmd.Run()
		cancel()
		switch {
		case err == nil, errors.Is(err, exec.ErrWaitDelay):
			UseLogin(ctx, h.Node, login)
			return login
		case silentHostPattern.MatchString(stderr.String()):
			isSilent[host] = true
		default:
			refused = cmp.Or(refused, login)
		}
	}
	return cmp.Or(refused, logins[0])
}

// silentHostPattern matches the failures of ssh that another user would have too.
var silentHostPattern = regexp.MustCompile(`ssh: (connect to host|Could not resolve)|timed out`)

// At returns the node as it is reached by exactly this login.
func (h *Host) At(login string) *Host {
	typed := *h
	typed.SSH = login
	typed.transport = h.transport.Typed()
	return &typed
}
