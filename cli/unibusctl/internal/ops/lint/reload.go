package lint

import (
	"slices"
	"strings"

	"unibus.internal/cli/unibusctl/internal/diag"
)

// The defaults of nats-server.
const (
	defaultMaxPayload     = 1 << 20
	defaultMaxConnections = 64 << 10
)

// checkReloadFrom warns about changes that would be disruptive if a server running the configuration in runningDir
// reloaded the one being checked. nats-server accepts these changes at a reload; validateReload finds those that it
// rejects. It also sets l.running for later checks.
func (l *linter) checkReloadFrom(runningDir string) {
	running := &linter{dir: runningDir}
	var err error
	if running.conf, err = readConf(running.path(mainConf)); err != nil {
		l.addFinding(diag.Unknown, confPos{file: runningDir}, "cannot be compared: "+err.Error(),
			"name with --against the directory that the server runs with")
		return
	}
	l.running = running

	// A share between accounts must not be added in the same reload as one of its accounts.
	l.checkShareOrder()
	if l.setting("cluster.name").string() != running.setting("cluster.name").string() {
		l.addFinding(diag.Warning, l.settingPos("cluster.name"), "cluster.name was changed: after a reload the other nodes refuse this one",
			"keep it; a cluster gets another name only when all nodes are stopped")
	}

	if l.numberOrDefault("max_payload", defaultMaxPayload) < running.numberOrDefault("max_payload", defaultMaxPayload) {
		l.addFinding(diag.Warning, l.settingPos("max_payload"),
			"max_payload was lowered: after a reload this server closes each client that sends a larger message",
			"keep it until no client sends messages of that size")
	}
	if l.maxPayload() != running.maxPayload() && len(l.leafAccounts()) > 0 {
		l.addFinding(diag.Warning, l.settingPos("max_payload"),
			"max_payload was changed: linked sites keep their own limit, and a message above either limit breaks a site's link",
			"set the same max_payload in each site's link.conf, and reload the site's server")
	}

	if l.numberOrDefault("max_connections", defaultMaxConnections) < running.numberOrDefault("max_connections", defaultMaxConnections) {
		l.addFinding(diag.Warning, l.settingPos("max_connections"),
			"max_connections was lowered: a reload closes the clients that are too many", "keep it above the number of clients")
	}

	if changed := l.changedAuthSettings(running); len(changed) > 0 {
		l.addFinding(diag.Warning, l.settingPos(changed[0]),
			strings.Join(changed, ", ")+" changed: a reload closes the connections of all bus users on this server; they reconnect",
			"reload one node at a time, at a quiet hour")
	}
}

// numberOrDefault returns a numeric setting, or fallback if it is not set.
func (l *linter) numberOrDefault(name string, fallback float64) float64 {
	if n, ok := l.setting(name).number(); ok {
		return n
	}
	return fallback
}

// changedAuthSettings returns the changed settings that decide which clients go through the auth callout. If one
// changes, nats-server disconnects every client that the callout has authorized (calloutInputsChanged in its
// reload.go). There are more such settings, but the linter forbids those altogether.
func (l *linter) changedAuthSettings(running *linter) (changed []string) {
	sortedStaticUsers := func(l *linter) (users []string) {
		for _, u := range l.staticUsers() {
			users = append(users, u.account+" "+u.nkey)
		}
		slices.Sort(users)
		return users
	}
	if !slices.Equal(sortedStaticUsers(l), sortedStaticUsers(running)) {
		changed = append(changed, "accounts")
	}

	if !slices.Equal(l.setting("server_tags").strings(), running.setting("server_tags").strings()) {
		changed = append(changed, "server_tags")
	}

	verifiesClientCerts := func(l *linter) bool {
		return l.setting("tls.verify").isTrue() || l.setting("tls.verify_and_map").isTrue()
	}
	if verifiesClientCerts(l) != verifiesClientCerts(running) {
		changed = append(changed, "tls.verify")
	}
	return changed
}
