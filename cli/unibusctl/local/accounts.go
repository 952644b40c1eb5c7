package local

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/sys"
	"unibus.internal/cli/unibusctl/lint"
	"unibus.internal/cli/unibusctl/nodeconf"
	"unibus.internal/cli/unibusctl/nodes"
	"unibus.internal/cli/unibusctl/rollout"
	"unibus.internal/cli/unibusctl/term"
)

// reloadTimeout limits the wait until the servers have loaded a change of the accounts.
const reloadTimeout = 20 * time.Second

// AddAccount declares an application account. limits maps keys of an inventory's row, such as disk, to their
// values. For an account that exists, it changes only these limits. It closes no connection, unless the account
// has more connections than its new limit allows.
func (c *Cluster) AddAccount(ctx context.Context, name bus.AppAccount, limits map[string]string) (account nodes.Account, isNew bool, err error) {
	err = c.changeDeclarations(ctx, func(d *declarations) error {
		var exists bool
		if account, exists = c.inventory.Account(name); !exists {
			account = nodes.Account{Name: name, Limits: nodes.NewAccountLimits()}
		}
		isNew = !exists
		for _, key := range slices.Sorted(maps.Keys(limits)) {
			if err := account.SetLimit(key, limits[key]); err != nil {
				return term.Usagef("--%v", err)
			}
		}
		d.accounts = append(withoutAccount(d.accounts, name), account)
		return nil
	})
	return account, isNew, err
}

// RemoveAccount removes an application account that has no streams and no shares, which closes its connections.
func (c *Cluster) RemoveAccount(ctx context.Context, name bus.AppAccount) error {
	return c.changeDeclarations(ctx, func(d *declarations) error {
		if _, exists := c.inventory.Account(name); !exists {
			return bus.E(bus.NotFound, "there is no account %s in %s", name, c.inventory.Path).WithHint("unibusctl account list")
		}
		if err := c.checkNoShares(name); err != nil {
			return err
		}
		for _, n := range c.localNodes() {
			if !c.isRunning(n.Name, natsServer) { // only a running server knows its memory streams
				return bus.E(bus.Unavailable, "account %s cannot be removed while %s is stopped: it may have streams there", name, n.Name).
					WithHint("%s", c.withDir("unibusctl local up"))
			}
		}
		kept := slices.DeleteFunc(c.inventory.AccountNames(), func(a bus.AppAccount) bool { return a == name })
		if err := c.checkAccountsKept(ctx, kept); err != nil {
			return err
		}
		if !c.Yes { // show the leftovers before the question is asked
			rollout.WarnOfLeftovers(ctx, c.Console, c.Live, c.opsReach(), rollout.AccountChanges{Removed: []bus.AppAccount{name}})
		}
		d.accounts = withoutAccount(d.accounts, name)
		return c.Confirm(fmt.Sprintf("remove account %s, and close its connections?", name))
	})
}

func withoutAccount(accounts []nodes.Account, name bus.AppAccount) []nodes.Account {
	return slices.DeleteFunc(accounts, func(a nodes.Account) bool { return a.Name == name })
}

// declarations are the rows of the inventory that commands change.
type declarations struct {
	accounts []nodes.Account
	shares   []bus.AppShare
}

// changeDeclarations lets change edit the inventory's accounts and shares, and makes the running servers load them.
func (c *Cluster) changeDeclarations(ctx context.Context, change func(*declarations) error) error {
	return c.withLock(ctx, func() error {
		if c.inventory == nil {
			return c.noClusterError()
		}
		if len(c.localNodes()) < len(c.inventory.Nodes) {
			return bus.E(bus.Conflict, "nodes of %s have moved to machines of their own, which this command cannot configure", c.Dir).
				WithHint("change the inventory of the three machines: unibusctl help declare-accounts")
		}
		c.warnOfEditedShares()
		d := declarations{slices.Clone(c.inventory.Accounts), slices.Clone(c.inventory.Shares)}
		if err := change(&d); err != nil {
			return err
		}
		if len(c.state.Processes) == 0 { // no server runs, and the next start loads the changes
			return c.writeDeclarations(ctx, d)
		}
		before, err := c.digests()
		if err != nil {
			return err
		}
		if err := c.writeDeclarations(ctx, d); err != nil {
			return err
		}
		if err := c.loadAccounts(ctx); err != nil {
			return err
		}
		if err := c.keepCurrent(before); err != nil {
			return err
		}
		return c.warnOfLeftovers(ctx)
	})
}

// writeDeclarations writes d into the inventory and the configuration. If it is refused, both stay as they were.
func (c *Cluster) writeDeclarations(ctx context.Context, d declarations) error {
	earlier, err := bus.ReadText(c.inventory.Path)
	if err != nil {
		return err
	}
	if err := c.replaceInventory(withShares(withAccounts(earlier, c.inventory, d.accounts), d.shares)); err != nil {
		return err
	}
	if err := c.checkAccountsKept(ctx, c.inventory.AccountNames()); err != nil { // somebody may have deleted a row
		return errors.Join(err, c.replaceInventory(earlier))
	}
	if err := cmp.Or(c.checkShareLevel(ctx), c.checkShareOrder(ctx)); err != nil {
		return errors.Join(err, c.replaceInventory(earlier))
	}
	rendered := c.renderedAccounts()
	if err = c.configure(); err == nil {
		err = cmp.Or(c.checkAccountRules(), c.checkServerAccepts(ctx))
	}
	if err != nil {
		return errors.Join(err, c.replaceInventory(earlier), c.configure())
	}
	return c.noteChangedAccounts(rendered)
}

// accountSettingPattern matches what withAccounts writes anew.
var accountSettingPattern = regexp.MustCompile(
	`(^|\s)(export\s+)?(ACCOUNT_[0-9]+|` + nodes.AccountsDiskKey + `|` + nodes.AccountsMemoryKey + `)=("[^"]*"|'[^']*'|\S*)`)

// withAccounts returns the text of an inventory with its accounts replaced, and with enough space set aside for them. It never
// lowers that space, because lowering it would need a restart.
func withAccounts(text []byte, current *nodes.Inventory, accounts []nodes.Account) []byte {
	next := bytes.NewBuffer(withoutSettings(text, accountSettingPattern))
	diskGB, memoryMB := nodes.AccountsSpace(accounts)
	fmt.Fprintf(next, "%s=%d\n", nodes.AccountsDiskKey, max(diskGB, current.AccountsDiskGB))
	fmt.Fprintf(next, "%s=%d\n", nodes.AccountsMemoryKey, max(memoryMB, current.AccountsMemoryMB))
	for i, a := range accounts {
		fmt.Fprintf(next, "ACCOUNT_%d=%q\n", i+1, a.Row())
	}
	return next.Bytes()
}

// withoutSettings returns the text of an inventory without the assignments that pattern matches. Comments stay.
func withoutSettings(text []byte, pattern *regexp.Regexp) []byte {
	var next bytes.Buffer
	for line := range strings.SplitSeq(strings.TrimRight(string(text), "\r\n"), "\n") {
		settings, comment, hasComment := strings.Cut(line, "#") // no value may contain this character
		rest := pattern.ReplaceAllString(settings, "")
		switch {
		case hasComment && strings.TrimSpace(rest) == "" && rest != settings:
			next.WriteString("#" + comment + "\n")
		case hasComment:
			next.WriteString(rest + "#" + comment + "\n")
		case rest == settings || strings.TrimSpace(rest) != "":
			next.WriteString(rest + "\n")
		}
	}
	return next.Bytes()
}

// checkAccountRules refuses accounts that would endanger the rest of the cluster.
func (c *Cluster) checkAccountRules() error {
	for _, n := range c.localNodes() {
		for _, f := range lint.CheckAppAccounts(c.path(n.Name, "etc")) {
			if f.Severity == term.Critical && len(c.inventory.Accounts) > 0 {
				return bus.E(bus.Invalid, "%s", f.Problem).WithHint("in %s: %s", c.Dir, bus.ShellLiteral(f.Fix))
			}
		}
	}
	return nil
}

// checkServerAccepts returns an error if nats-server cannot load the configuration. The next start would stop all three nodes.
func (c *Cluster) checkServerAccepts(ctx context.Context) error {
	if c.findPrograms() != nil {
		return nil //nolint:nilerr // without the server nothing can start, and local up says so
	}
	for _, n := range c.localNodes() {
		if err := c.checkServerConfig(ctx, n.Name); err != nil {
			return bus.E(bus.Invalid, "nats-server refuses the new configuration of %s, so nothing was changed: %w", n.Name, err)
		}
	}
	return nil
}

// checkServerConfig returns the error with which nats-server refuses the configuration of a node, or nil.
func (c *Cluster) checkServerConfig(ctx context.Context, node string) error {
	_, err := lint.Digest(ctx, c.programs[natsServer], c.path(node, "etc"))
	return err
}

// checkAccountsKept returns an error if a node has streams, in its store or in its running server, of an account that is not kept.
func (c *Cluster) checkAccountsKept(ctx context.Context, kept []bus.AppAccount) error {
	for _, n := range c.localNodes() {
		streams, err := nodes.StoredAppStreams(c.storeDir(n.Name))
		if err != nil {
			return err
		}
		if c.isRunning(n.Name, natsServer) && c.losesAccount(n, kept) {
			running, err := c.runningAppStreams(ctx, n)
			if err != nil {
				return err
			}
			streams = append(streams, running...)
		}
		if err := nodes.CheckAccountsKept(kept, streams); err != nil {
			return err
		}
	}
	return nil
}

// losesAccount reports whether the rendered configuration of a node has an account that is not kept.
func (c *Cluster) losesAccount(n nodes.Node, kept []bus.AppAccount) bool {
	text, _ := os.ReadFile(c.path(n.Name, "etc", nodeconf.AccountsConf)) // missing before the first start
	return slices.ContainsFunc(nodeconf.DeclaredAccounts(text), func(a bus.AppAccount) bool { return !slices.Contains(kept, a) })
}

func monitorOf(n nodes.Node) (*sys.Monitor, error) {
	return sys.NewMonitor(loopbackURL("http", n.Ports.Monitor))
}

func (c *Cluster) runningAppStreams(ctx context.Context, n nodes.Node) ([]bus.AppStream, error) {
	monitor, err := monitorOf(n)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, reloadTimeout)
	defer cancel()
	streams, err := monitor.AppStreams(ctx)
	if err != nil {
		return nil, bus.E(bus.Unavailable, "the server of %s does not list the streams of its accounts: %w", n.Name, err).
			WithHint("%s", c.withDir("unibusctl local status"))
	}
	return streams, nil
}

// loadAccounts makes the running servers load the inventory's accounts and shares, all at once: a server discards the subscriptions
// that the others announce for an account that it does not have yet.
func (c *Cluster) loadAccounts(ctx context.Context) error {
	want := sys.AppAccounts{}
	for _, a := range c.inventory.Accounts {
		want[a.Name] = a.Limits
	}
	running := c.runningServers()
	for _, n := range running {
		if err := c.reloadServer(n.Name); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(c.Timeout, reloadTimeout))
	defer cancel()
	for _, n := range running {
		monitor, err := monitorOf(n)
		if err != nil {
			return err
		}
		err = poll(ctx, func() error {
			varz, err := monitor.Varz(ctx)
			isLoaded := maps.Equal(sys.AppAccountsIn(varz.Metadata), want) && slices.Equal(sys.AppSharesIn(varz.Metadata), c.inventory.Shares)
			if err == nil && !isLoaded {
				err = errors.New(reloadFailure(lastLines(c.logFile(n.Name, natsServer), reloadLogLines)))
			}
			return err
		})
		if err != nil {
			return &term.OutcomeError{Err: bus.E(bus.Unavailable, "the inventory was changed, but the server of %s has not loaded it: %w", n.Name, err).
				WithHint("%s, which restarts what has changed", c.withDir("unibusctl local up"))}
		}
	}
	return nil
}

// reloadLogLines is how far back a server's log is searched for the outcome of a reload.
const reloadLogLines = 50

// reloadFailure returns the line of a server's log that says why its latest reload has failed, or else the last line. The last line
// alone would not do, because refused logins soon follow the line that matters.
func reloadFailure(log string) string {
	lines := strings.Split(log, "\n")
	for _, line := range slices.Backward(lines) {
		if strings.Contains(line, "Reloaded server configuration") {
			break
		}
		if strings.Contains(line, "Failed to reload server configuration") {
			return line
		}
	}
	return lines[len(lines)-1]
}

// checkAccountsMove returns an error unless the machines have every account and share of the local cluster.
func checkAccountsMove(current, target *nodes.Inventory) error {
	for _, a := range current.Accounts {
		if _, ok := target.Account(a.Name); !ok {
			return bus.E(bus.Invalid, "%s lacks the account %s", target.Path, a.Name).
				WithHint("copy the lines that begin with ACCOUNT from %s", current.Path)
		}
	}
	return checkSharesMove(current, target)
}

// checkNoSingleReplicas returns an error if a node that is still on this machine has the only replica of a stream. The node that
// replaces it starts empty, and can copy only what the other nodes have.
func (g *growth) checkNoSingleReplicas(ctx context.Context) error {
	if len(g.inventory.Accounts) == 0 {
		return nil
	}
	var single []bus.AppStream
	for _, n := range g.localNodes() {
		streams, err := g.runningAppStreams(ctx, n)
		if err != nil {
			return err
		}
		single = append(single, slices.DeleteFunc(streams, func(s bus.AppStream) bool { return !s.SingleReplica })...)
	}
	if len(single) == 0 {
		return nil
	}
	return bus.E(bus.Conflict, "a stream with one replica would not move with its node: %s", nodes.NameStreams(single)).
		WithHint("in its account, for each of them: nats stream edit STREAM --replicas 3")
}
