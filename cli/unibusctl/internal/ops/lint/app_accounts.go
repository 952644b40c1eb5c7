package lint

import (
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/sys"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/applimit"
)

const (
	accountsListPath = "server_metadata." + sys.AppAccountsKey
	// appEvents are the events of all application accounts, as the services subscribe to them.
	appEvents = "sys.app.*.*"
	// maxConnectionsFraction is the part of a server's connections that application accounts may take together. The rest is for
	// the users of rooms, the services and the operator.
	maxConnectionsFraction = 0.5
)

// CheckAppAccounts returns only the findings about the application accounts in a node's directory, and about what accounts share.
// It returns none if the configuration cannot be read, which the server reports itself.
func CheckAppAccounts(dir string) term.Findings {
	l := &linter{dir: filepath.Clean(dir)}
	if !l.loadConfig() {
		return nil
	}
	l.checkAppAccounts()
	l.checkSharing()
	return l.findings
}

// appAccounts returns the blocks of the application accounts.
func (l *linter) appAccounts() map[bus.AppAccount]*confValue {
	all := map[bus.AppAccount]*confValue{}
	for _, f := range l.accountFields() {
		if name, isApp := bus.AppAccountOf(f.key); isApp {
			all[name] = f.value
		}
	}
	return all
}

func (l *linter) checkAppAccounts() {
	blocks := l.appAccounts()
	configured := sys.AppAccounts{}
	for _, name := range slices.Sorted(maps.Keys(blocks)) {
		l.checkAppIsolation(name, blocks[name])
		l.checkAppEvents(name, blocks[name].pos)
		if limits, ok := l.checkAppLimits(name, blocks[name]); ok {
			configured[name] = limits
		}
	}
	if len(blocks) > 0 {
		l.checkEventSubscribers()
	}
	if len(configured) == len(blocks) {
		l.checkAppTotals(configured)
		l.checkAccountsList(configured)
	}
}

// checkAppIsolation checks that only the auth callout lets clients into an account. checkSharing checks what leaves and enters it.
func (l *linter) checkAppIsolation(name bus.AppAccount, block *confValue) {
	for _, users := range block.every("users") {
		if len(users.list()) > 0 {
			l.addCritical(users.pos,
				fmt.Sprintf("account %s has users: they would bypass the auth callout, and could not be revoked", name.NATSAccount()), "remove them")
		}
	}
	if v := block.lookup("jetstream.max_bytes_required|max_stream_bytes|max_bytes"); v.isTrue() {
		l.addFinding(term.Warning, v.pos,
			fmt.Sprintf("account %s requires max_bytes: most programs could create no stream or bucket", name.NATSAccount()), "remove it")
	}
}

// checkAppLimits returns the limits of an account, and whether it has all of them.
func (l *linter) checkAppLimits(name bus.AppAccount, block *confValue) (limits bus.AppAccountLimits, ok bool) {
	ok = true
	listed := sys.AppAccountsIn(map[string]string{sys.AppAccountsKey: l.setting(accountsListPath).string()})[name]
	for _, limit := range applimit.All() {
		n, isNumber := block.lookup(limit.Block + "." + settingNames(limit)).number()
		isSet := isNumber && n > 0 // to the server, 0 streams or consumers means any number
		switch {
		case isSet:
			limit.Set(&limits, declaredValue(limit, int64(n), limit.Get(listed)))
		case !limit.IsOptional():
			ok = false
			l.addCritical(block.pos, fmt.Sprintf("account %s has no limit %s: it could take what the rooms and the control plane need",
				name.NATSAccount(), limit.Setting), "give the account a row in nodes.env; "+hintRenderAgain)
		}
	}
	return limits, ok
}

// settingNames returns the names of a limit as one step of a path for lookup.
func settingNames(limit applimit.Limit) string { return strings.Join(limit.SettingNames(), "|") }

// declaredValue returns the value that an account has declared for a limit. That is the one listed in the server's metadata if the
// configured value follows from it. Otherwise it is the configured value itself, as for connections in the configurations of level 9.
func declaredValue(limit applimit.Limit, configured, listed int64) int64 {
	if configured == limit.ServerValue(listed) {
		return listed
	}
	return configured
}

// checkAppEvents checks that the services learn of the connections to an account.
func (l *linter) checkAppEvents(name bus.AppAccount, at confPos) {
	events := "$SYS.ACCOUNT." + name.NATSAccount() + ".*"
	isImport := func(v *confValue) bool {
		return v.lookup("stream.account").string() == "SYS" && v.lookup("stream.subject").string() == events &&
			v.lookup("to").string() == "sys.app."+string(name)+".*"
	}
	if !slices.ContainsFunc(l.setting("accounts.CTRL.imports").list(), isImport) { // the server refuses an import without its export
		l.addCritical(at, fmt.Sprintf("CTRL does not import %s as sys.app.%s.*: the auth service would not see the account's connections",
			events, name), hintRenderAgain)
	}
}

func (l *linter) checkEventSubscribers() {
	for _, u := range l.staticUsers() {
		if u.account != "CTRL" || u.isBreakGlass() {
			continue
		}
		allowed := u.permissions.lookup("subscribe|sub|export")
		if allowed != nil && allowed.kind == confMap {
			allowed = allowed.lookup("allow")
		}
		if !slices.Contains(allowed.strings(), appEvents) && !l.hasCriticalAt(u.pos) {
			l.addCritical(u.pos, fmt.Sprintf("%s may not subscribe to %s: it would not see the connections of application accounts", u, appEvents),
				hintRenderAgain)
		}
	}
}

// checkAppTotals checks that all accounts together leave memory and connections to unibus. checkStorageLimits checks the disk.
func (l *linter) checkAppTotals(accounts sys.AppAccounts) {
	if len(accounts) == 0 {
		return
	}
	var memory, connections float64
	for _, limits := range accounts {
		memory += float64(limits.Memory)
		connections += float64(limits.Connections)
	}
	const memoryPath = "jetstream.max_memory_store|max_mem_store|max_mem"
	switch server, isSet := l.setting(memoryPath).number(); {
	case !isSet:
		l.addCritical(l.settingPos(memoryPath), "max_memory_store is not set, so the application accounts could take each other's memory",
			"remove your own jetstream block, which replaces the generated one; "+hintRenderAgain)
	case memory >= server:
		l.addCritical(l.settingPos(memoryPath), "max_memory_store is not above the sum of the application accounts' max_mem: one could take another's",
			"raise "+inventory.AccountsMemoryKey+" in nodes.env; "+hintRenderAgain)
	}
	const connectionsPath = "max_connections|max_conn"
	if server := l.numberOrDefault(connectionsPath, defaultMaxConnections); server > 0 && connections > maxConnectionsFraction*server {
		l.addCritical(l.settingPos(connectionsPath),
			fmt.Sprintf("the application accounts may open %.0f connections, and a server takes %.0f: they could lock out the rooms and the services",
				connections, server),
			fmt.Sprintf("lower connections in nodes.env, remove your own max_connections, or write max_connections: %.0f into nats.conf", connections/maxConnectionsFraction))
	}
}

// checkAccountsList compares the accounts with the list in the server's metadata, and with the inventory.
func (l *linter) checkAccountsList(configured sys.AppAccounts) {
	if got := l.setting(accountsListPath).string(); got != configured.String() {
		l.addCritical(l.settingPos(accountsListPath),
			fmt.Sprintf("%s is %q, and the accounts are %q: grants, metrics and the removal of an account rely on it",
				accountsListPath, got, configured), hintRenderAgain)
		return
	}
	if l.inventory == nil {
		return
	}
	declared := sys.AppAccounts{}
	for _, a := range l.inventory.Accounts {
		declared[a.Name] = a.Limits
	}
	if !maps.Equal(declared, configured) {
		l.addCritical(l.settingPos(accountsListPath),
			fmt.Sprintf("the application accounts are %q, and %s says %q", configured, l.inventory.Path, declared), hintRenderAgain)
	}
}

// checkRemovedAccounts checks that the configuration has every account that has streams. The streams are visible only on the node
// itself. Elsewhere it warns of each account that the running configuration has and the new one lacks.
func (l *linter) checkRemovedAccounts() {
	kept := slices.Collect(maps.Keys(l.appAccounts()))
	at := l.settingPos("accounts")
	if l.isOnNode() {
		stored, _ := remote.StoredAppStreams(l.setting("jetstream.store_dir|store|storedir").string()) // only root may read the store
		if err := remote.CheckAccountsKept(kept, stored); err != nil {
			l.addCritical(at, err.Error(), "keep its row in nodes.env until they are deleted")
			return
		}
	}
	if l.running == nil {
		return
	}
	var removed []string
	for name := range l.running.appAccounts() {
		if !slices.Contains(kept, name) {
			removed = append(removed, string(name))
		}
	}
	slices.Sort(removed)
	if len(removed) > 0 {
		l.addFinding(term.Warning, at, "account "+strings.Join(removed, ", ")+" was removed: a reload closes its connections, and strands its streams",
			"delete its streams first: unibusctl account show "+removed[0])
	}
}

// isOnNode reports whether the store that the configuration names is on this machine.
func (l *linter) isOnNode() bool {
	etc := l.configuredEtcDir()
	return sameFile(etc, l.dir) || (l.running != nil && sameFile(etc, l.running.dir))
}
