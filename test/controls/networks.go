package controls

const bridgeDir = "services/membership/internal/api/bridge"

// networks has the controls for WebSocket on the API port, and for what clients believe about addresses.
var networks = []Control{
	{
		"route-tunnel", "doctor takes a broken ssh connection for a route port that refuses strangers",
		[]Edit{{"cli/unibusctl/internal/ops/remote/tunnel.go", "if err != nil && t.failure != nil {", "if false {"}},
		[]Test{{Dir: "cli/unibusctl/internal/ops/remote", Name: "TestBrokenTunnelIsNoRefusal", WantMessage: "looks like a refusal"}},
	},
	{
		"websocket-users-only", "a stolen key of an operator or service works wherever the API can be reached",
		[]Edit{{bridgeDir + "/session.go", "if !isUser {", "if !isUser && false {"}},
		[]Test{{Dir: "test/network", Name: "TestWebSocket/only_users", WantMessage: "the ops key logs in over WebSocket"}},
	},
	{
		"websocket-one-login", "a user logs in a second time, with such a key",
		[]Edit{{bridgeDir + "/protocol.go", `case natswire.HasVerb(line, "SUB"),`, `case natswire.HasVerb(line, "CONNECT"), natswire.HasVerb(line, "SUB"),`}},
		[]Test{{Dir: "test/network", Name: "TestWebSocket/only_users", WantMessage: "a user logs in again"}},
	},
	{
		"websocket-origin", "any website uses its visitors' browsers to reach the cluster",
		[]Edit{{"services/membership/internal/api/websocket.go", "slices.Contains(allowed, origins[0])", "!slices.Contains(allowed, \"\")"}},
		[]Test{{Dir: "test/network", Name: "TestWebSocket/origins", WantMessage: "a WebSocket from a page of"}},
	},
	{
		"websocket-login-timeout", "connections that never log in stay open",
		[]Edit{{bridgeDir + "/bridge.go", "loginTimeout = 5 * time.Second", "loginTimeout = time.Hour"}},
		[]Test{{Dir: "test/network", Name: "TestWebSocket/bad_logins", WantMessage: "for the reason timeout"}},
	},
	{
		"websocket-login-bytes", "an unauthenticated client keeps a node busy with empty frames",
		[]Edit{{bridgeDir + "/conns.go", "if c.bytesRead > maxLoginBytes {", "if false {"}},
		[]Test{{Dir: bridgeDir, Name: "TestBytesBeforeTheLoginAreLimited"}},
	},
	{
		"websocket-logins", "unauthenticated connections fill the memory",
		[]Edit{{bridgeDir + "/limits.go", "len(b.pendingLogins) >= maxPendingLogins ||", ""}},
		[]Test{{Dir: bridgeDir, Name: "TestFloodDisplacesItself"}},
	},
	{
		"websocket-connections", "the connections of users fill the memory",
		[]Edit{{bridgeDir + "/limits.go", " || len(b.sessions) >= b.cfg.MaxConnections", ""}},
		[]Test{{Dir: bridgeDir, Name: "TestUsersAreLimitedAndNeverEvicted"}},
	},
	{
		"websocket-drain", "clients stay on a node until it stops, and miss messages",
		[]Edit{{"services/membership/serve.go", "svc.server.Drain()", ""}},
		[]Test{{Dir: "test/network", Name: "TestWebSocket/node_faults", WantMessage: "has not left a draining node"}},
	},
	{
		"addresses-own-ca", "a load balancer with a public certificate moves profiles to another host permanently",
		[]Edit{{"bus/client/addresses.go", "p.CA == protocol.SystemCA {", "(false && p.CA == protocol.SystemCA) {"}},
		[]Test{{Dir: "bus/client", Name: "TestWhichClientsLearnAddresses"}},
	},
	{
		"addresses-own-profile", "a command for another cluster writes its addresses into the profile",
		[]Edit{{"bus/client/client.go", "cfg.Profile = Profile{}", "_ = Profile{}"}},
		[]Test{{Dir: "bus/client", Name: "TestWhichClientsLearnAddresses"}},
	},
	{
		"delay-is-no-clock", "a full link is taken for a wrong clock, and a healthy node stops its server",
		[]Edit{{"services/membership/internal/node/clock.go", "min(max(0, lowest), highest)", "(lowest + highest) / 2"}},
		[]Test{{Dir: "services/membership/internal/node", Name: "TestNoDelayIsAWrongClock"}},
	},
}
