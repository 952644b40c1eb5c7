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
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/internal/wording"
)

// This file chooses the ssh login with which an operator reaches a node. The inventory is shared between operators, so
// the login that it lists is only a default.

const (
	loginsFile   = "ssh-logins.txt"
	loginsHeader = "# Your ssh logins: a node, its addresses, and the login. See unibusctl cluster login --help.\n"
)

// operatorLogins holds one operator's personal ssh logins, which override those in the inventory. Its maps are keyed by
// loginKey.
type operatorLogins struct {
	dir string // the directory of loginsFile; empty if the operator has no home directory

	mu       sync.Mutex
	saved    map[string]string        // the contents of loginsFile; nil until needed
	unsaved  map[string]string        // logins that were given or discovered during this command
	searches map[string]func() string // each searches for a node's login once, and caches the result
	users    []string                 // users to try on every node, each ending in @; "" lets ssh choose the user
}

type operatorLoginsKey struct{}

// WithOwnLogins returns a context in which nodes are reached with the operator's personal ssh logins, which are saved
// in dir.
func WithOwnLogins(ctx context.Context, dir string) context.Context {
	return context.WithValue(ctx, operatorLoginsKey{}, newOperatorLogins(dir))
}

func newOperatorLogins(dir string) *operatorLogins {
	return &operatorLogins{dir: dir, unsaved: map[string]string{}, searches: map[string]func() string{}}
}

func operatorLoginsOf(ctx context.Context) *operatorLogins {
	if logins, ok := ctx.Value(operatorLoginsKey{}).(*operatorLogins); ok {
		return logins
	}
	return newOperatorLogins("")
}

// loginKey returns the key under which a node's login is saved. It includes the node's addresses, so that the login
// isn't used for another cluster, or for a node that has moved to another host.
func loginKey(n inventory.Node) string {
	return strings.TrimSpace(n.Name + " " + n.Public + " " + n.Private)
}

// UseLogin makes this command reach node n with the given ssh login. Call SaveLogins to keep it for later commands.
func UseLogin(ctx context.Context, n inventory.Node, login string) {
	logins := operatorLoginsOf(ctx)
	logins.mu.Lock()
	defer logins.mu.Unlock()
	logins.unsaved[loginKey(n)] = login
}

// UseWrittenLogins makes this command use the inventory's ssh logins as they are written. It is for an inventory whose
// logins the operator has just typed.
func UseWrittenLogins(ctx context.Context, inv *inventory.Inventory) {
	for _, n := range inv.Nodes {
		UseLogin(ctx, n, n.SSH)
	}
}

// SearchLogins makes this command search for a working ssh login on each node for which the operator has none, as when
// they are new to the cluster. The search tries the users from knownLogins, or if there are none, the user in the
// operator's ssh configuration.
func SearchLogins(ctx context.Context, knownLogins []string) {
	logins := operatorLoginsOf(ctx)
	logins.mu.Lock()
	defer logins.mu.Unlock()

	for _, login := range knownLogins {
		user, _ := inventory.SplitLogin(login)
		logins.users = append(logins.users, user)
	}
	if len(knownLogins) == 0 {
		logins.users = []string{""} // an empty user lets ssh choose
	}
}

// SetLogin tests an ssh login, and saves it as the operator's personal login for this node. It returns an error if the
// login fails or leads to another node.
func (h *Host) SetLogin(ctx context.Context, login string) error {
	if !inventory.IsLogin(login) {
		return clierr.Usagef("the ssh login %s is not in the form [USER@]HOST", wording.Quote(login))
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

// SaveLogins saves the ssh logins that were given or discovered during this command, for later commands to use.
func SaveLogins(ctx context.Context) error {
	logins := operatorLoginsOf(ctx)
	logins.mu.Lock()
	defer logins.mu.Unlock()

	if len(logins.unsaved) == 0 {
		return nil
	}
	if err := logins.write(); err != nil {
		return fmt.Errorf("cannot save your ssh logins: %w", err)
	}
	return nil
}

// write adds the unsaved logins to the logins file. The caller must hold o.mu.
func (o *operatorLogins) write() error {
	logins, err := o.read() // reread, because another command may have added some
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
	return localfile.Replace(filepath.Join(o.dir, loginsFile), text, 0o600)
}

// read returns the saved logins, by loginKey. A missing file counts as empty, and comments and malformed lines are
// skipped.
func (o *operatorLogins) read() (map[string]string, error) {
	logins := map[string]string{}
	if o.dir == "" {
		return logins, errors.New("cannot find your configuration directory: neither HOME nor XDG_CONFIG_HOME is set")
	}
	text, err := userfile.ReadText(filepath.Join(o.dir, loginsFile))
	if errors.Is(err, fs.ErrNotExist) {
		return logins, nil
	}

	// Each line has a node's name and addresses, followed by the login.
	for line := range strings.Lines(string(text)) {
		words := strings.Fields(line)
		last := len(words) - 1
		if last > 0 && inventory.IsName(words[0]) && inventory.IsLogin(words[last]) {
			logins[strings.Join(words[:last], " ")] = words[last]
		}
	}
	return logins, err
}

// find returns the operator's personal login for a node, or "". The caller must hold o.mu.
func (o *operatorLogins) find(n inventory.Node) string {
	if o.saved == nil {
		o.saved, _ = o.read() // SaveLogins reports a read error, and an ssh failure shows which login was used
	}
	return cmp.Or(o.unsaved[loginKey(n)], o.saved[loginKey(n)])
}

// Login returns the [USER@]HOST with which this operator reaches the node. If the operator has personal logins, but
// none for this node, Login connects to the node to find one that works.
func (h *Host) Login(ctx context.Context) string {
	if h.transport.hasExplicitLogin {
		return h.SSH
	}
	return operatorLoginsOf(ctx).loginFunc(ctx, h)()
}

// loginFunc returns a function that yields the ssh login for h: the operator's personal login, one that it finds by
// trying likely users, or else the inventory's. The search runs only when the returned function is called, outside
// o.mu, so that an unresponsive node doesn't delay the others.
func (o *operatorLogins) loginFunc(ctx context.Context, h *Host) func() string {
	o.mu.Lock()
	defer o.mu.Unlock()

	if login := o.find(h.Node); login != "" {
		return func() string { return login }
	}

	// The likely users are those given to SearchLogins, and those with which the operator logs in to the other nodes.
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
	if o.searches[key] == nil {
		o.searches[key] = sync.OnceValue(func() string { return h.tryLogins(ctx, candidateLogins(h.Node, users)) })
	}
	return o.searches[key]
}

// candidateLogins returns the ssh logins to try for a node, in order. users holds other user names that may work, each
// with its "@", or empty for ssh's default.
//
// Each user is tried first at the inventory's ssh host, and then at the node's public address. The address is needed
// because the ssh host may be an alias that only the inventory's author has. For example, with the inventory's login
// root@n1 and users ["ann@"], the result is ann@n1, root@n1, ann@ADDRESS, root@ADDRESS.
func candidateLogins(n inventory.Node, users []string) (logins []string) {
	// The inventory's user normally comes last, as above. But if it is one of users itself, the inventory's login is
	// tried before all others.
	inventoryUser, inventoryHost := inventory.SplitLogin(n.SSH)
	if slices.Contains(users, inventoryUser) {
		logins = []string{n.SSH}
	}

	for _, host := range []string{inventoryHost, n.Public} {
		for _, user := range append(slices.Clone(users), inventoryUser) {
			if !slices.Contains(logins, user+host) {
				logins = append(logins, user+host)
			}
		}
	}
	return logins
}

// tryLogins returns the first of the ssh logins that gives a root shell, and remembers it for this command. If none
// does, it returns the one whose error will be most informative: the first that reached its host, or else the first of
// all.
func (h *Host) tryLogins(ctx context.Context, logins []string) string {
	isUnreachable := map[string]bool{}
	firstRejected := ""
	for _, login := range logins {
		_, host := inventory.SplitLogin(login)
		if isUnreachable[host] {
			continue
		}

		stderr := limitedBuffer{limit: maxStderrBytes, discardOverflow: true}
		attemptCtx, cancel := context.WithTimeout(ctx, loginTimeout)
		cmd := h.At(login).sshCommand(attemptCtx, rootShellCommand)
		cmd.Stderr = &stderr
		err := cmd.Run()
		cancel()

		switch {
		case err == nil, errors.Is(err, exec.ErrWaitDelay): // ErrWaitDelay means that ssh succeeded, but its pipes stayed open
			UseLogin(ctx, h.Node, login)
			return login
		case unreachableHostPattern.MatchString(stderr.String()):
			isUnreachable[host] = true // no point in trying other users on this host
		default:
			firstRejected = cmp.Or(firstRejected, login)
		}
	}
	return cmp.Or(firstRejected, logins[0])
}

// unreachableHostPattern matches the ssh errors that would occur with any user.
var unreachableHostPattern = regexp.MustCompile(`ssh: (connect to host|Could not resolve)|timed out`)

// At returns a copy of h that is reached with exactly this ssh login.
func (h *Host) At(login string) *Host {
	clone := *h
	clone.SSH = login
	clone.transport = h.transport.WithExplicitLogin()
	return &clone
}
