package lint

import (
	"fmt"
	"net"
	"net/url"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/wording"
)

// requiredSetting describes a nats-server setting whose value unibus restricts more than nats-server itself does.
type requiredSetting struct {
	path    string // dotted path of the setting
	isValid func(v *confValue) bool
	problem string // the error text that follows the setting's name
	fix     string
}

// requiredSettings lists the nats-server settings that every node must have. Each row has:
//   - the setting's path;
//   - the test that its value must pass;
//   - the problem to report otherwise, which continues a sentence that starts with the setting's name;
//   - the line to suggest as the fix.
func (l *linter) requiredSettings() []requiredSetting {
	secondsAbove := func(seconds float64) func(v *confValue) bool {
		return func(v *confValue) bool { n, ok := v.number(); return ok && n > seconds }
	}

	// A login timeout must outlast the client's own. A client that times out by itself tries again, but one that the
	// server rejects twice gives up. The tests have the lowest acceptable values, and the fixes have the more generous
	// ones that unibus generates.
	const timeoutTooShort = "is shorter than clients wait for a connection: they would see refusals, and a client gives up after two"
	return []requiredSetting{
		{"server_name", isSet, "is missing: a server of a JetStream cluster does not start without it", "server_name: <the node's name in nodes.env>"},
		{"system_account", equalTo("SYS"), "is not SYS: connections could neither be watched nor closed", "system_account: SYS"},
		{"tls.timeout", secondsAbove(4), timeoutTooShort, "tls { timeout: 10 }"},
		{"authorization.timeout", secondsAbove(20), timeoutTooShort, "authorization { timeout: 25 }"}, // nats.js waits 20 seconds
		{"cluster.tls.timeout", secondsAbove(4), "is shorter than a busy peer needs: routes would flap", "cluster { tls { timeout: 10 } }"},
		{"cluster.name", isSet, "is missing", "cluster { name: <UNIBUS_CLUSTER of nodes.env> }"},
		{l.listenPath("cluster."), isSet, "is missing: this node would have no routes", `cluster { listen: "0.0.0.0:6250" }`},
		// With several connections between two nodes, the order to close a revoked user's connection (a kick) could
		// arrive before the notice that tells the client why.
		{"cluster.pool_size", equalTo("-1"), "is not -1: each pair of nodes opens several connections, and a kick can overtake its notice", "cluster { pool_size: -1 }"},
		{"client_advertise", isSet, "is missing: clients are told every address of this machine, those of container bridges too, and none that its certificate names", `client_advertise: "<public address of the node in nodes.env>:4250"`},
		{"jetstream.sync_interval", equalTo("always"), "is not always: writes that were acknowledged are lost in a power cut, a revoke among them", "jetstream { sync_interval: always }"},
		{"jetstream.enabled", isMissingOrTrue, "is not true: this node would hold no data", "remove it"},
		{"jetstream.strict", (*confValue).isTrue, "is not true: malformed JetStream requests are guessed at, not refused", "jetstream { strict: true }"},
		{"jetstream.store_dir", isSet, "is empty: nats-server would store in a temporary directory", "jetstream { store_dir: /var/lib/unibus/jetstream }"},
	}
}

func isSet(v *confValue) bool { return v.string() != "" }

func isMissingOrTrue(v *confValue) bool { return v == nil || v.isTrue() }

func equalTo(want string) func(v *confValue) bool {
	return func(v *confValue) bool { return v.string() == want }
}

// forbiddenSetting is a setting that must be missing or off.
type forbiddenSetting struct {
	path   string
	reason string
}

const (
	reasonUnexpectedListener = "opens a listener whose connections this bus does not expect"
	reasonNeedsResolver      = "belongs to an account resolver, which unibus cannot work with"
)

// forbiddenSettings lists the nats-server settings that no node may enable, each with the reason.
func forbiddenSettings() []forbiddenSetting {
	return []forbiddenSetting{
		{"gateway", reasonUnexpectedListener},
		{"websocket", reasonUnexpectedListener},
		{"mqtt", reasonUnexpectedListener},
		{"prof_port", "opens a profiler without a password on every address"},
		{"no_auth_user", "lets clients in without a key"},
		{"allow_non_tls", "lets clients in without TLS"},
		{"default_sentinel", "lets clients in without a key of their own"},
		{"operator", "turns the static accounts and the auth callout off"},
		{"resolver", "turns the static accounts and the auth callout off"},
		{"trusted", "turns the static accounts and the auth callout off"},
		{"resolver_preload", reasonNeedsResolver},
		{"resolver_pinned_accounts", reasonNeedsResolver},
		{"resolver_tls", reasonNeedsResolver},
		{"proxies", "a reload that adds or removes it crashes the server"},
		{"default_js_domain", "adds mappings that unibus has not rendered"},
		{"store_dir", "the jetstream block already sets the directory, and the server would not start"},
		{"no_header_support", "unibus needs message headers for every write"},
		{"http_base_path", "the services would not find the monitor, and could not check their server"},
		{"jetstream.meta_compact_sync", "a server that stops while it is catching up would permanently forget consumers"},
		{"jetstream.meta_compact", "it delays the snapshots from which a server gets forgotten consumers back"},
		// The server switches to meta_compact_sync when its metadata log reaches ten times this size.
		{"jetstream.meta_compact_size", "with a small size, a server that stops while it is catching up would permanently forget consumers"},
		{"authorization.proxy_required", "no client could log in without a trusted proxy"},
		{"no_system_account", "connections could neither be watched nor closed"},
		{"authorization.users", "lets clients in past the auth callout"},
		{"authorization.user", "lets clients in past the auth callout"},
		{"authorization.token", "lets clients in past the auth callout"},
		{"tls.handshake_first", "a default client cannot connect"},
		{"tls.insecure", "certificates are not checked"},
		{"tls.allow_insecure_cipher_suites", "allows ciphers that are broken"},
		{"tls.verify_and_map", "lets clients in by certificate, without their key"},
		{"cluster.no_advertise", "a client that was given one node has nowhere to go when that node is away"},
		{"cluster.tls.handshake_first", "the other nodes cannot connect"},
		{"cluster.tls.insecure", "any machine could become a node"},
		{"cluster.tls.allow_insecure_cipher_suites", "allows ciphers that are broken"},
	}
}

// checkSettings checks the settings that don't depend on other settings: required and forbidden ones, the minimum TLS
// version, OCSP, the server's metadata and tags, and tracing.
func (l *linter) checkSettings() {
	for _, required := range l.requiredSettings() {
		v := l.setting(required.path)
		if required.isValid(v) {
			continue
		}
		setting := required.path
		if isSet(v) {
			setting += ": " + v.text
		}
		l.addCritical(l.settingPos(required.path), setting+" "+required.problem, required.fix)
	}

	l.checkForbidden()
	for _, path := range []string{"tls.min_version", "cluster.tls.min_version"} {
		if v := l.setting(path); v != nil && v.text != "1.2" && v.text != "1.3" {
			l.addCritical(v.pos, path+" is below TLS 1.2", `min_version: "1.2"`)
		}
	}

	// The server asks for an OCSP response at startup in this mode, and exits if it gets none.
	if v := l.setting("ocsp.mode"); strings.EqualFold(v.string(), "always") {
		l.addCritical(v.pos, "ocsp.mode is always: the nodes' certificates have no OCSP responder, so the server would not start", "remove it")
	}
	if v := l.setting("server_metadata"); v != nil && v.pos.file != l.path(nodeconf.NodeConf) {
		l.addCritical(v.pos, "server_metadata replaces the generated block, from which unibus learns what the server has loaded",
			"remove it; to label a server, use server_tags")
	}
	for _, tag := range l.setting("server_tags").list() {
		if strings.EqualFold(strings.TrimSpace(tag.text), "!jetstream") {
			l.addCritical(tag.pos, "the tag !jetstream keeps new streams off this server: no durable room or other stream with three "+
				"replicas could be created", "remove it from server_tags")
		}
	}

	for _, name := range []string{"trace", "trace_verbose"} {
		if v := l.setting(name); v.isTrue() {
			l.addFinding(diag.Warning, v.pos, name+" writes what users say into the log", "remove it when you are done")
		}
	}
	if v := l.setting("trace_headers"); v.isTrue() {
		l.addFinding(diag.Warning, v.pos, "trace_headers writes the subject and headers of every message into the log", "remove it when you are done")
	}
}

func (l *linter) checkForbidden() {
	l.checkLeafNodes()
	for _, forbidden := range forbiddenSettings() {
		if v := l.setting(forbidden.path); v != nil && !isOff(v) {
			l.addCritical(v.pos, forbidden.path+" is set: "+forbidden.reason, "remove it")
		}
	}
}

// isOff reports whether a setting is explicitly false or 0.
func isOff(v *confValue) bool {
	if n, isNumber := v.number(); isNumber {
		return n == 0
	}
	return v.kind == confBool && !v.isTrue()
}

// checkAccounts checks the auth callout, the permissions of the static users, and the accounts' limits, mappings,
// exports and imports.
func (l *linter) checkAccounts() {
	static := l.staticUsers()
	if l.checkAuthCallout() {
		l.checkAuthUsers(static)
	}
	for _, u := range static {
		l.checkStaticUser(u)
	}

	l.checkAppAccounts()
	l.checkStorageLimits()
	l.checkMappings()
	l.checkSharing()
}

const calloutPath = "authorization.auth_callout"

const hintRenderAgain = "render again: unibusctl config render"

// checkAuthCallout checks the keys and accounts in the auth_callout block, and records any findings. It returns false
// only if the block is missing.
func (l *linter) checkAuthCallout() bool {
	callout := l.setting(calloutPath)
	if callout == nil {
		l.addCritical(l.settingPos(calloutPath), "there is no auth_callout: no user of the bus could connect",
			"remove the block that replaces it, or "+hintRenderAgain)
		return false
	}

	// Both keys must be valid. A line that already has a critical finding isn't reported again.
	for _, key := range []struct {
		name  string
		valid func(string) bool
		want  string
	}{
		{"issuer", nkeys.IsValidPublicAccountKey, "an account's public key (A...)"},
		{"xkey", nkeys.IsValidPublicCurveKey, "a public curve key (X...); without it requests cross the routes readable"},
	} {
		if at := l.settingPos(calloutPath + "." + key.name); !key.valid(callout.lookup(key.name).string()) && !l.hasCriticalAt(at) {
			l.addCritical(at, fmt.Sprintf("auth_callout.%s is not %s", key.name, key.want),
				fmt.Sprintf("the public key of creds/%s.nk; %s", key.name, hintRenderAgain))
		}
	}

	if v := callout.lookup("account"); v.string() != "AUTH" {
		l.addCritical(l.settingPos(calloutPath+".account"),
			"auth_callout.account is not AUTH: others could read its requests", "account: AUTH")
	}

	// Only logins to these accounts may go through the callout. The emergency (break-glass) keys in the SYS and CTRL
	// accounts must work while the callout is down.
	allowed := callout.lookup("allowed_accounts").strings()
	slices.Sort(allowed)
	if !slices.Equal(allowed, []string{"AUTH", "BUS", "WAIT"}) {
		l.addCritical(l.settingPos(calloutPath+".allowed_accounts"),
			"auth_callout.allowed_accounts is not [BUS, WAIT, AUTH]: the break-glass keys of SYS and CTRL would depend on the callout, or users on nothing",
			"allowed_accounts: [BUS, WAIT, AUTH]")
	}
	return true
}

// staticUser is a user defined in the nats-server configuration file rather than authorized by the auth callout.
type staticUser struct {
	account     string
	nkey        string
	name        string // name of its seed on this node; empty if the node has no such seed
	pos         confPos
	permissions *confValue
}

// staticUsers returns the users that the configuration defines in all its accounts. A user without permissions gets its
// account's default permissions.
func (l *linter) staticUsers() []staticUser {
	keyNames := l.keyNamesByPublicKey()
	var users []staticUser
	for _, account := range l.accountBlocks() {
		for _, u := range usersIn(account.value) {
			permissions := u.lookup("permissions")
			if permissions == nil {
				permissions = account.value.lookup("default_permissions")
			}
			key := u.lookup("nkey").string()
			users = append(users, staticUser{account: account.key, nkey: key, name: keyNames[key], pos: u.pos, permissions: permissions})
		}
	}
	return users
}

func usersIn(account *confValue) (users []*confValue) {
	for _, list := range account.lookupAll("users") {
		users = append(users, list.list()...)
	}
	return users
}

// accountBlocks returns the name and configuration block of every account.
func (l *linter) accountBlocks() []confField { return accountsIn(l.conf.root) }

func accountsIn(root *confValue) (accounts []confField) {
	for _, block := range root.lookupAll("accounts") {
		accounts = append(accounts, block.fields...)
	}
	return accounts
}

// checkAuthUsers checks auth_callout.auth_users, the list of users who bypass the auth callout. It must have exactly
// the static users, which are those defined in the configuration's accounts. A service that is missing from it would be
// sent to the callout, which denies it.
func (l *linter) checkAuthUsers(staticUsers []staticUser) {
	const path = calloutPath + ".auth_users"
	authUsers := l.setting(path).list()
	at := l.settingPos(path)

	// The list must be long enough for the user keys that unibus generates, for its services and for emergency
	// (break-glass) access.
	minKeys := 0
	for _, k := range nodeconf.Keys() {
		// Configurations from before the JetStream gateway existed don't have its key.
		isOptional := k.Name == nodeconf.GatewayKey && l.predatesGateway()
		if k.Prefix == nkeys.PrefixByteUser && !isOptional {
			minKeys++
		}
	}
	if len(authUsers) < minKeys {
		l.addCritical(at, fmt.Sprintf("auth_callout.auth_users lists %d keys, and there are %d services and break-glass keys",
			len(authUsers), minKeys), hintRenderAgain)
	}

	isListed := map[string]bool{}

	// Each entry must be a user's public key, and belong to a static user.
	for _, entry := range authUsers {
		isListed[entry.text] = true
		switch hasThisKey := func(u staticUser) bool { return u.nkey == entry.text }; {
		case !nkeys.IsValidPublicUserKey(entry.text):
			l.addCritical(entry.pos, fmt.Sprintf("auth_users lists %s, which is not a user's public key (U...)",
				wording.Quote(entry.text)), hintRenderAgain)
		case !slices.ContainsFunc(staticUsers, hasThisKey):
			l.addCritical(entry.pos, "auth_users lists "+entry.text+", which is in no account: nobody can connect with it",
				"remove it, or add the user to its account")
		}
	}

	// Conversely, each static user must be in the list.
	for _, u := range staticUsers {
		if nkeys.IsValidPublicUserKey(u.nkey) && !isListed[u.nkey] {
			l.addCritical(u.pos, fmt.Sprintf("%s is not listed in auth_users: the auth callout would be asked for it, and refuse",
				u), "add its nkey to auth_callout.auth_users")
		}
	}
}

func (u staticUser) String() string {
	if u.name != "" {
		return fmt.Sprintf("the user %s in %s", u.name, u.account)
	}
	return fmt.Sprintf("the user %s in %s", wording.Quote(u.nkey), u.account)
}

// checkStaticUser checks that a user defined in the configuration logs in with an nkey, isn't an outsider in the auth
// callout's account, and has restricted permissions.
func (l *linter) checkStaticUser(u staticUser) {
	switch {
	case !nkeys.IsValidPublicUserKey(u.nkey):
		l.addCritical(u.pos, fmt.Sprintf("a user in %s has no valid nkey (U...): passwords and tokens can be replayed",
			u.account), `{ nkey: "U..." }`)
	case u.account == "AUTH" && u.name != "" && u.name != "authcallout-auth": // name is set if this node has the user's seed; only the callout service belongs in AUTH
		l.addCritical(u.pos, u.String()+" shares the callout's account, and could read its requests", "move it out of AUTH")
	case u.isBreakGlass(): // the operator's emergency users may do everything
	case !isRestrictive(u.permissions.lookup("publish")):
		l.addCritical(u.pos, u.String()+" may publish anything: an empty list, or none, allows all",
			"list its subjects in permissions.publish; "+hintRenderAgain)
	case !isRestrictive(u.permissions.lookup("subscribe")):
		l.addCritical(u.pos, u.String()+" may subscribe to anything: an empty list, or none, allows all",
			"list its subjects in permissions.subscribe; "+hintRenderAgain)
	}
}

// isBreakGlass reports whether u is an operator's emergency user, which may do everything in its account. These are the user
// sys in account SYS and the user ops in account CTRL. ops is the only CTRL user whose seed is not on the nodes.
func (u staticUser) isBreakGlass() bool {
	if u.account == "CTRL" {
		return u.name == "" || u.name == "ops"
	}
	return u.account == "SYS"
}

// isRestrictive reports whether a publish or subscribe permission has an allow list without ">", or denies ">". The
// rule is either a list of allowed subjects, or a map with allow and deny lists. A missing or empty rule allows
// everything, and denying only some subjects doesn't count as restrictive.
func isRestrictive(rule *confValue) bool {
	allow := rule.strings()
	if rule != nil && rule.kind == confMap {
		if slices.Contains(rule.lookup("deny").strings(), ">") {
			return true
		}
		allow = rule.lookup("allow").strings()
	}
	return len(allow) > 0 && !slices.Contains(allow, ">")
}

// maxStorageFraction is the largest fraction of a node's JetStream storage that all accounts together may fill. The remainder
// ensures that a revocation can always be stored.
const maxStorageFraction = 0.7

// checkStorageLimits checks that the accounts' storage limits leave part of a node's JetStream storage free, so that a
// revocation can always be written.
//
// The server counts all three replicas against an account's limit, so each node stores only a third of the limit of
// unibus's own accounts. An application account can put its whole limit on one node, in streams with one replica.
func (l *linter) checkStorageLimits() {
	const path = "jetstream.max_file_store"
	maxStore, ok := l.setting(path).number()
	if !ok || maxStore <= 0 {
		l.addCritical(l.settingPos(path), "jetstream.max_file_store is not set: it would depend on what the disk has free at each start",
			"max_file_store: 16GB")
		return
	}

	bytesPerNode := 0.0
	reportPos := l.settingPos(path) // the position of the last limit found
	for _, account := range l.accountBlocks() {
		jetStream := account.value.lookup("jetstream")
		if jetStream == nil || isOff(jetStream) || strings.EqualFold(jetStream.text, "disabled") {
			continue
		}

		limit := jetStream.lookup("max_file")
		limitBytes, ok := limit.number()
		if _, isApp := bus.AppAccountOf(account.key); isApp {
			if ok && limitBytes > 0 { // checkAppLimits reports an invalid limit
				bytesPerNode += limitBytes
				reportPos = limit.pos
			}
			continue
		}

		// The remaining accounts are unibus's own, whose streams are replicated.
		if !ok || limitBytes < 0 {
			l.addCritical(jetStream.pos, fmt.Sprintf("account %s may fill the whole store: then nothing can be written, not even a revoke", account.key),
				"jetstream: { max_file: 6GB }")
			continue
		}
		bytesPerNode += limitBytes / stream.Replicas
		reportPos = limit.pos
	}

	if bytesPerNode >= maxStorageFraction*maxStore {
		l.addCritical(reportPos, fmt.Sprintf("the accounts may fill %.0f %% of max_file_store on each node (caps count %d replicas): a full store cannot take a revoke",
			100*bytesPerNode/maxStore, stream.Replicas),
			fmt.Sprintf("lower max_file of the accounts to under %.0f %% together, or raise max_file_store", 100*maxStorageFraction))
	}
}

// checkNetwork checks the monitoring port and the routes. If there is an inventory, it also checks that the node's
// name, cluster name, advertised address and ports match it.
func (l *linter) checkNetwork() {
	l.checkMonitor()
	l.checkRoutes()
	if l.inventory == nil {
		return
	}

	self, ok := l.inventoryNode()
	if !ok {
		name := l.setting("server_name")
		if isSet(name) {
			l.addCritical(name.pos, fmt.Sprintf("there is no node %s in %s", wording.Quote(name.text), l.inventory.Path),
				"server_name of the node's row, or the right --inventory")
		}
		return
	}

	if v := l.setting("cluster.name"); isSet(v) && v.text != l.inventory.Cluster && !l.hasCriticalAt(v.pos) {
		l.addCritical(v.pos, fmt.Sprintf("cluster.name is %s, and %s says %s: this node would not join",
			wording.Quote(v.text), l.inventory.Path, l.inventory.Cluster), "name: "+l.inventory.Cluster)
	}
	if v := l.setting("client_advertise"); isSet(v) && v.text != self.NATSAddress() {
		l.addCritical(v.pos, fmt.Sprintf("client_advertise is %s, and %s says %s: clients would be sent elsewhere",
			v.text, l.inventory.Path, self.NATSAddress()), hintRenderAgain)
	}

	// The generated value is exempt, because `local up --listen` may choose loopback on purpose.
	if v := l.setting("listen"); v != nil && v.pos.file != l.path(nodeconf.NodeConf) {
		if host, _, _ := net.SplitHostPort(v.text); inventory.IsLoopback(host) && !inventory.IsLoopback(self.Public) {
			l.addCritical(v.pos, fmt.Sprintf("listen is %s: no client could reach this node at %s", v.text, self.NATSAddress()), "remove it")
		}
	}

	for _, listener := range []struct {
		path string
		want int
	}{{l.listenPath(""), self.Ports.NATS}, {l.listenPath("cluster."), self.Ports.Route}, {"http", self.Ports.Monitor}} {
		if v := l.setting(listener.path); v != nil && portOf(v.text) != listener.want {
			l.addCritical(v.pos, fmt.Sprintf("%s is %s, and %s says port %d", listener.path, v.text,
				l.inventory.Path, listener.want), hintRenderAgain)
		}
	}
}

// listenPath returns the path of the setting that gives a listener its port: listen, or port if only that is set. prefix
// is "" for the client listener, and "cluster." for routes.
func (l *linter) listenPath(prefix string) string {
	if l.setting(prefix+"listen") == nil && l.setting(prefix+"port") != nil {
		return prefix + "port"
	}
	return prefix + "listen"
}

// inventoryNode returns the inventory's entry for this node.
func (l *linter) inventoryNode() (inventory.Node, bool) {
	if l.inventory == nil {
		return inventory.Node{}, false
	}
	n, err := l.inventory.Node(l.setting("server_name").string())
	return n, err == nil
}

// portOf returns the port in address, which is either host:port or just a port. It returns 0 if there is none.
func portOf(address string) int {
	if _, port, err := net.SplitHostPort(address); err == nil {
		address = port
	}
	n, err := strconv.Atoi(address)
	if err != nil {
		return 0
	}
	return n
}

// checkMonitor checks that the HTTP monitoring port is enabled, and reachable only from the node itself. The port needs
// no password and reveals subjects, users and addresses.
func (l *linter) checkMonitor() {
	hasMonitor := false
	for _, name := range []string{"http", "https", "http_port", "https_port"} {
		v := l.setting(name)
		if v == nil || isOff(v) {
			continue
		}
		hasMonitor = true

		host, _, err := net.SplitHostPort(v.text)
		if err != nil {
			host = l.setting("host").string() // without a host the monitor listens on the address for clients
		}
		if !inventory.IsLoopback(host) {
			l.addCritical(v.pos, fmt.Sprintf("the monitor (%s: %s) answers everyone who can reach this node, without a password", name, v.text),
				`http: "127.0.0.1:8222"`)
		}
		if strings.HasPrefix(name, "https") && !l.hasCriticalAt(v.pos) {
			l.addCritical(v.pos, name+" is set: the services need the monitor on plain HTTP, and the server does not start with both", "remove it")
		}
	}

	if !hasMonitor {
		l.addCritical(l.settingPos("http"), "there is no monitor: the services cannot check their server", `http: "127.0.0.1:8222"`)
	}
}

// checkRoutes checks that cluster.routes lists every other node once, and not this
// node.
func (l *linter) checkRoutes() {
	routes := l.setting("cluster.routes").list()
	at := l.settingPos("cluster.routes")
	ownAddresses := l.ownRouteAddresses()
	routedPeers := map[string]bool{}
	hasOwnRoute := false

	for _, v := range routes {
		u, err := url.Parse(v.text)
		if err != nil || u.Host == "" {
			continue // nats-server -t reports it, and checkValues checks its content
		}
		address := normalizeRouteAddress(u.Host)
		if slices.Contains(ownAddresses, address) {
			// An empty server needs one vote for each route: see nodeconf.NeedsOwnRoute.
			if hasOwnRoute {
				l.addCritical(v.pos, "cluster.routes lists this node itself more than once ("+u.Host+"), "+
					"so a server with an empty store would wait for more votes than there are nodes", hintRenderAgain)
			}
			hasOwnRoute = true
			continue
		}
		routedPeers[address] = true
	}

	// Without an inventory entry, only the number of routes can be checked.
	self, isInInventory := l.inventoryNode()
	if !isInInventory {
		if want := stream.Replicas - 1; len(routedPeers) != want {
			l.addCritical(at, fmt.Sprintf("cluster.routes names %d other nodes, not %d", len(routedPeers), want),
				"name each of the other nodes once")
		}
		return
	}

	for _, other := range l.inventory.Nodes {
		address := normalizeRouteAddress(l.inventory.RouteAddress(other))
		if other.Name != self.Name && !routedPeers[address] {
			l.addCritical(at, fmt.Sprintf("cluster.routes does not name %s (%s)", other.Name, address), hintRenderAgain)
		}
		delete(routedPeers, address)
	}

	// Any remaining route leads to a host that isn't in the inventory.
	for address := range routedPeers {
		l.addCritical(at, fmt.Sprintf("cluster.routes names %s, which is not a node of %s",
			address, l.inventory.Path), hintRenderAgain)
	}
}

// normalizeRouteAddress returns a route's host:port in a form that can be compared.
func normalizeRouteAddress(address string) string {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		host = address
		port = "6222" // the default of nats-server
	}
	return net.JoinHostPort(pki.CanonicalName(host), port)
}

// ownRouteAddresses returns all addresses under which cluster.routes could list this
// node. They come from its route certificate and from the inventory.
func (l *linter) ownRouteAddresses() []string {
	port := strconv.Itoa(portOf(l.setting(l.listenPath("cluster.")).string()))
	var names []string
	if cert, err := pki.ReadCert(pki.LeafDir(l.path("tls")).Cert(pki.RouteLeaf)); err == nil {
		names = pki.Names(cert)
	}
	if self, ok := l.inventoryNode(); ok {
		names = append(names, pki.NodeNames(self, pki.RouteLeaf)...)
	}

	var addresses []string
	for _, name := range names {
		addresses = append(addresses, net.JoinHostPort(name, port))
	}
	return addresses
}

var (
	durationKeyPattern     = regexp.MustCompile(`(?i)(^|_)(timeout|interval|deadline|duration|period|delay|wait)$`)
	unquotedMinutesPattern = regexp.MustCompile(`^[0-9]+[mM]$`)
	passwordKeyPattern     = regexp.MustCompile(`(?i)^(.*_)?(password|pass|token)$`)
	urlPasswordPattern     = regexp.MustCompile(`^[a-z+-]+://[^/@]*:[^/@]*@`)
	urlVariablePattern     = regexp.MustCompile(`^[a-z+-]+://[^/]*\$`)
)

// checkValues checks every configuration value for mistakes involving units, variables, passwords, seeds and
// placeholders. It also warns about blocks that replace an earlier block of the same name.
func (l *linter) checkValues() {
	for _, block := range l.conf.replaced {
		if block.isGeneratedFeatureFlags(l.path(mainConf)) {
			continue // replacing this block is the only way for an operator to add a feature flag
		}
		l.addFinding(diag.Warning, block.newPos, fmt.Sprintf("this %s block replaces the whole one at %s:%d", block.name,
			block.oldPos.file, block.oldPos.line), "make one block of both")
	}

	l.conf.root.walk("", l.checkValue)
}

// checkValue checks the value v of the setting key for mistakes that are possible in any setting.
func (l *linter) checkValue(key string, v *confValue) {
	switch {
	case v.kind == confMap || v.kind == confArray: // walk visits the contents separately
	case v.kind == confNumber && durationKeyPattern.MatchString(key) && unquotedMinutesPattern.MatchString(v.text):
		if l.hasCriticalAt(v.pos) {
			return // checkSettings has already reported this value
		}
		l.addCritical(v.pos, fmt.Sprintf("%s: %s is a number of millions to nats-server, not minutes", key, v.text),
			fmt.Sprintf("quote it: %s: %q", key, strings.ToLower(v.text)))
	case urlVariablePattern.MatchString(v.text):
		l.addCritical(v.pos, "a $VARIABLE inside a URL stays as it is written: nats-server would send it as the password",
			"write the password itself, in conf.d/secrets.conf; "+hintRenderAgain)
	case urlPasswordPattern.MatchString(v.text) && v.pos.file != l.path(nodeconf.SecretsConf):
		l.addCritical(v.pos, "a password is outside of conf.d/secrets.conf, the only file that others cannot read",
			"move the URL to conf.d/secrets.conf; "+hintRenderAgain)
	case isSeed(v.text):
		l.addCritical(v.pos, key+" holds a secret seed, where a public key belongs: whoever read this file has it",
			"make new keys (unibusctl config init), and render again")
	case isShareText(key): // the subject of a share between accounts may look like a placeholder; checkSharing checks it
	case isPlaceholderValue(v.text):
		l.addCritical(v.pos, fmt.Sprintf("%s is still the placeholder %s", key, wording.Quote(v.text)), "write the real value")
	}

	if urlPasswordPattern.MatchString(v.text) || passwordKeyPattern.MatchString(key) {
		l.checkPasswordFileMode(v.pos)
	}
}

// isPlaceholderValue reports whether text still has to be replaced with a real value. A subject mapping function also
// uses "{{", and is not a placeholder.
func isPlaceholderValue(text string) bool {
	return inventory.IsPlaceholder(text) || strings.Contains(mappingFunctionPattern.ReplaceAllString(text, ""), "{{")
}

func isSeed(text string) bool {
	_, _, _, err := nkeys.DecodeSeed([]byte(text))
	return err == nil
}

// checkPasswordFileMode reports a file that holds a password and that others can read. It
// reports each file once.
func (l *linter) checkPasswordFileMode(at confPos) {
	at.line = 0 // without a line number, repeated findings for the file are identical and get dropped
	if mode, ok := fileMode(at.file); ok && mode&0o037 != 0 {
		l.addCritical(at, fmt.Sprintf("%s holds a password and others can read it (mode %04o)", filepath.Base(at.file), mode),
			bus.Command("chmod 640 %s, and make a new password if others were on this machine", at.file))
	}
}
