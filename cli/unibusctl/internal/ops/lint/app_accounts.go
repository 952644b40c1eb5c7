package lint

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/account/applimit"
	"unibus.internal/internal/natsd/sys"
)

const (
	// appEvents are the events of all application accounts, as the services subscribe to them.
	appEvents = "sys.app.*.*"
	// maxConnectionsFraction is the part of a server's connections that application accounts may take together. The rest is for
	// the users of rooms, the services and the operator.
	maxConnectionsFraction = 0.5
)

// appAccounts returns the configuration block of each application account, by account name.
func (l *linter) appAccounts() map[bus.AppAccount]*confValue {
	all := map[bus.AppAccount]*confValue{}
	for _, f := range l.accountBlocks() {
		if name, isApp := bus.AppAccountOf(f.key); isApp {
			all[name] = f.value
		}
	}
	return all
}

// checkAppAccounts checks each application account's users, connection events and limits, and then the limits of all
// accounts together.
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

	// The combined checks make sense only if every account has all its required limits.
	if len(configured) == len(blocks) {
		l.checkAppTotals(configured)
		l.checkAccountsList(configured)
	}
}

// checkAppIsolation checks that an application account has no static users, so that clients can enter it only through
// the auth callout. It also warns if the account requires streams to set max_bytes.
func (l *linter) checkAppIsolation(name bus.AppAccount, block *confValue) {
	for _, users := range block.lookupAll("users") {
		if len(users.list()) > 0 {
			l.addCritical(users.pos,
				fmt.Sprintf("account %s has users: they would bypass the auth callout, and could not be revoked", name.NATSAccount()), "remove them")
		}
	}

	if v := block.lookup("jetstream.max_bytes_required"); v.isTrue() {
		l.addFinding(diag.Warning, v.pos,
			fmt.Sprintf("account %s requires max_bytes: most programs could create no stream or bucket", name.NATSAccount()), "remove it")
	}
}

// checkAppLimits reads an application account's limits from its block in the nats-server configuration, and returns
// them as the operator declared them. It records a finding for each required limit that is missing, in which case ok is
// false.
func (l *linter) checkAppLimits(name bus.AppAccount, block *confValue) (limits bus.AppAccountLimits, ok bool) {
	ok = true

	declaredLimits := sys.AppAccountsIn(l.accountLists())[name]
	for _, limit := range applimit.All() {
		configured, isNumber := block.lookup(limit.Block + "." + limit.Setting).number()
		isSet := isNumber && configured > 0 // to the server, 0 streams or consumers means any number
		switch {
		case isSet:
			// For some limits, the server is configured with a value that is computed from the declared one. In that
			// case, return the declared value.
			limit.Set(&limits, declaredValue(limit, int64(configured), limit.Get(declaredLimits)))
		case !limit.IsOptional():
			ok = false
			l.addCritical(block.pos, fmt.Sprintf("account %s has no limit %s: it could take what the rooms and the control plane need",
				name.NATSAccount(), limit.Setting), "give the account a row in nodes.env; "+hintRenderAgain)
		}
	}
	return limits, ok
}

// declaredValue converts a limit in the server's configuration back to the value that the operator declared in the
// inventory. That is the value in the account lists, if the configured value was derived from it. Otherwise
// it is the configured value itself, as for connection limits that were rendered at storage format level 9.
func declaredValue(limit applimit.Limit, configured, listed int64) int64 {
	if configured == limit.ServerValue(listed) {
		return listed
	}
	return configured
}

// checkAppEvents checks that unibus's control account CTRL imports an application account's system events, from which
// the auth service learns about the account's connections. at is the position at which to report a problem.
func (l *linter) checkAppEvents(name bus.AppAccount, at confPos) {
	events := "$SYS.ACCOUNT." + name.NATSAccount() + ".*"
	importsEvents := func(v *confValue) bool {
		return v.lookup("stream.account").string() == "SYS" && v.lookup("stream.subject").string() == events &&
			v.lookup("to").string() == "sys.app."+string(name)+".*"
	}

	// The export needn't be checked, because the server rejects an import without one.
	if !slices.ContainsFunc(l.setting("accounts.CTRL.imports").list(), importsEvents) {
		l.addCritical(at, fmt.Sprintf("CTRL does not import %s as sys.app.%s.*: the auth service would not see the account's connections",
			events, name), hintRenderAgain)
	}
}

// checkEventSubscribers checks that the services' users in the control account CTRL may subscribe to the connection
// events of application accounts. The operator's emergency (break-glass) user is exempt.
func (l *linter) checkEventSubscribers() {
	for _, u := range l.staticUsers() {
		if u.account != "CTRL" || u.isBreakGlass() {
			continue
		}

		// The permission is either a list of subjects or a block with an "allow" list.
		allowed := u.permissions.lookup("subscribe")
		if allowed != nil && allowed.kind == confMap {
			allowed = allowed.lookup("allow")
		}
		if !slices.Contains(allowed.strings(), appEvents) && !l.hasCriticalAt(u.pos) { // don't report a user twice
			l.addCritical(u.pos, fmt.Sprintf("%s may not subscribe to %s: it would not see the connections of application accounts", u, appEvents),
				hintRenderAgain)
		}
	}
}

// checkAppTotals checks that the application accounts' combined memory and connection limits fit within the server's,
// with room left for unibus itself. checkStorageLimits does the same for disk space.
func (l *linter) checkAppTotals(accounts sys.AppAccounts) {
	if len(accounts) == 0 {
		return
	}

	var memory, connections float64
	for _, limits := range accounts {
		memory += float64(limits.Memory)
		connections += float64(limits.Connections)
	}

	const memoryPath = "jetstream.max_memory_store"
	switch serverMemory, isSet := l.setting(memoryPath).number(); {
	case !isSet:
		fix := "remove your own jetstream block, which replaces the generated one; " + hintRenderAgain
		if l.encryptionKey() != nil { // the server can't read its store without the key in that block
			fix = "add the max_memory_store line from " + nodeconf.JetStreamConf + " to your own jetstream block"
		}
		l.addCritical(l.settingPos(memoryPath), "max_memory_store is not set, so the application accounts could take each other's memory", fix)
	case memory >= serverMemory:
		l.addCritical(l.settingPos(memoryPath), "max_memory_store is not above the sum of the application accounts' max_mem: one could take another's",
			"raise "+inventory.AccountsMemoryKey+" in nodes.env; "+hintRenderAgain)
	}

	const connectionsPath = "max_connections"
	serverConnections := l.numberOrDefault(connectionsPath, defaultMaxConnections)
	if serverConnections > 0 && connections > maxConnectionsFraction*serverConnections {
		l.addCritical(l.settingPos(connectionsPath),
			fmt.Sprintf("the application accounts may open %.0f connections, and a server takes %.0f: they could lock out the rooms and the services",
				connections, serverConnections),
			fmt.Sprintf("lower connections in nodes.env, remove your own max_connections, or write max_connections: %.0f into nats.conf",
				connections/maxConnectionsFraction))
	}
}

// checkAccountsList checks that the application accounts and limits in the configuration match the account
// lists and, if there is one, the inventory.
func (l *linter) checkAccountsList(configured sys.AppAccounts) {
	list := l.accountList(sys.AppAccountsKey)
	if list.text != configured.String() {
		l.addCritical(l.settingPos(list.path),
			fmt.Sprintf("%s is %q, and the accounts are %q: grants, metrics and the removal of an account rely on it",
				sys.AppAccountsKey, list.text, configured), hintRenderAgain)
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
		l.addCritical(l.settingPos(list.path),
			fmt.Sprintf("the application accounts are %q, and %s says %q", configured, l.inventory.Path, declared), hintRenderAgain)
	}
}

// checkRemovedAccounts reports application accounts that are missing from the configuration being checked. On the node
// itself, a missing account that still has streams in the store is critical. Otherwise, it warns about the accounts
// that the running configuration has and this one lacks.
func (l *linter) checkRemovedAccounts() {
	configured := slices.Collect(maps.Keys(l.appAccounts()))
	at := l.settingPos("accounts")

	if l.isOnNode() {
		stored, _ := remote.StoredAppStreams(l.setting("jetstream.store_dir").string()) // reading the store needs root, so errors are ignored
		if err := remote.CheckAccountsKept(configured, stored); err != nil {
			l.addCritical(at, err.Error(), "keep its row in nodes.env until they are deleted")
			return
		}
	}

	if l.running == nil {
		return
	}
	var removed []string
	for name := range l.running.appAccounts() {
		if !slices.Contains(configured, name) {
			removed = append(removed, string(name))
		}
	}
	slices.Sort(removed)
	if len(removed) > 0 {
		l.addFinding(diag.Warning, at, "account "+strings.Join(removed, ", ")+" was removed: a reload closes its connections, and strands its streams",
			"delete its streams first: unibusctl account show "+removed[0])
	}
}

// isOnNode reports whether the linter is running on the node that the configuration is for, so that the node's store is
// on this host. It assumes so if the configuration's certificate paths lead to the checked or the running directory.
func (l *linter) isOnNode() bool {
	etc := l.configuredEtcDir()
	return sameFile(etc, l.dir) || (l.running != nil && sameFile(etc, l.running.dir))
}
