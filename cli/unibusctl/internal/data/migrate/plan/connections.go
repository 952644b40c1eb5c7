package plan

import (
	"cmp"
	"slices"

	"unibus.internal/cli/unibusctl/internal/data/migrate/oldconf"
)

// This file decides how each program connects, and names what it will notice of that.

const proxyGuide = "unibusctl help sidecar"

// planConnections gives a proxy to each program that is not known to manage TLS and a login. A key shows that a program has settings
// for its security, and a proxy has no WebSocket.
func (p *planner) planConnections(a *Account) {
	seen := a.findTLSUse()
	for _, program := range a.programs {
		u := program.old
		hasTLS, isConnected := seen[cmp.Or(u.NKey, u.Name)]
		if !isConnected {
			hasTLS = p.old.Server.HasTLS && !p.old.Server.AllowsPlain
		}
		hasLogin := u.Login != oldconf.LoginNone && u.Login != oldconf.LoginCertificate
		isOnlyWebSocket := len(u.ConnectionTypes) > 0 && !slices.Contains(u.ConnectionTypes, "STANDARD")
		canUseProxy := u.NKey == "" && !isOnlyWebSocket
		program.UsesProxy = (canUseProxy && !hasTLS) || (!hasLogin && !isOnlyWebSocket)
		p.explainConnection(program, hasTLS, hasLogin)
	}
}

// findTLSUse reports for each connected user whether all their connections have TLS. The empty name stands for all users.
func (a *Account) findTLSUse() map[string]bool {
	hasTLS := map[string]bool{}
	for _, c := range a.connections {
		for _, user := range []string{c.User, ""} {
			allHave, isSeen := hasTLS[user]
			hasTLS[user] = c.TLSVersion != "" && (allHave || !isSeen)
		}
	}
	return hasTLS
}

func (p *planner) explainConnection(program *Program, hasTLS, hasLogin bool) {
	about := func(kind Kind, what, instead string) {
		p.add(Finding{Kind: kind, What: what, Instead: instead, Who: []string{string(program.Handle)}})
	}
	const lacksTLS = "The nodes demand TLS, and these programs are not known to use it."
	switch {
	case !hasTLS && program.UsesProxy:
		about(Change, lacksTLS, "Give each the CA and its token if it has such settings. Otherwise run a separate proxy beside each: "+proxyGuide)
	case !hasTLS:
		about(Change, lacksTLS, "Give each the CA. One that cannot take it needs a login token and its own proxy, which checks no key: "+proxyGuide)
	case program.UsesProxy && p.old.Server.VerifiesClients:
		about(Change, "A client certificate is no login in unibus.", "Give each a proxy that checks it, with --client-ca and --client-name: "+proxyGuide)
	case program.UsesProxy:
		about(Change, "These programs expect TLS of their proxy too.", "Give it --tls-cert and --tls-key: "+proxyGuide)
	}
	if program.OldLogin == oldconf.LoginNone {
		about(Change, "Connections without a login: in unibus each belongs to a user.",
			"These programs share one login token, which a proxy adds for them. To tell them apart, give each an entry in access.yaml.")
	}
	switch {
	case program.UsesProxy && hasLogin:
		about(MoreRights, "Behind a proxy, the old password or token is no longer checked: whoever reaches the proxy's port has that user's rights.",
			"Keep each proxy on the loopback interface of its program, or change the program's settings instead.")
	case program.OldLogin == oldconf.LoginCertificate:
		about(MoreRights, "A client certificate is no longer checked, unless the proxy has --client-ca. No proxy checks whether it is revoked.",
			"List only the name of its own user at each proxy.")
	}
}

func (p *planner) explainSessions() {
	p.add(Finding{
		Kind: Change,
		What: "A program is disconnected when its rights change or its expiry is extended, and if its node has had no quorum for " +
			"UNIBUS_USER_TTL, by default 12 hours. Libraries reconnect by default, and a core subscriber misses what is published in that moment.",
		Instead: "Let a supervisor restart a program that never reconnects: unibusctl help account-logins",
	})
}

// explainProxyLimits names what the old servers have done for a program, and a proxy does not.
func (p *planner) explainProxyLimits(a *Account) {
	withoutLogin := a.handles(func(program *Program) bool {
		u := program.old
		mayUseWebSocket := len(u.ConnectionTypes) == 0 || slices.Contains(u.ConnectionTypes, "WEBSOCKET")
		return mayUseWebSocket && (u.Login == oldconf.LoginNone || u.Login == oldconf.LoginCertificate)
	})
	for _, s := range p.old.Settings {
		if s.Name == "websocket" && len(withoutLogin) > 0 {
			p.add(Finding{
				Kind: CannotMove, At: []string{s.At}, Who: withoutLogin,
				What:    "WebSocket without a password, token or key: the nodes demand one, and a proxy serves no WebSocket.",
				Instead: "Give those programs a login token.",
				Leaf:    leafForWebSocket,
			})
		}
	}
	proxied := a.handles(func(program *Program) bool { return program.UsesProxy })
	for _, s := range p.ServerSettings {
		if s.Name == "ping_max" && len(proxied) > 0 {
			p.add(Finding{
				Kind: Change, Who: proxied,
				What:    "A proxy pings its subscribers itself, so the nodes' ping_max does not apply to them.",
				Instead: "Give each proxy --ping-max " + s.Value + ".",
			})
		}
	}
}
