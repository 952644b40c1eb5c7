package plan

import (
	"cmp"
	"slices"

	"unibus.internal/cli/unibusctl/internal/data/migrate/oldconf"
)

// This file decides how each application connects to unibus, and reports the differences that it will notice.

const proxyGuide = "unibusctl help sidecar"

// planConnections decides which of the account's applications get a proxy, and reports what will change for each.
// unibus requires TLS and a login. A proxy adds those on behalf of an application that lacks them.
func (p *planner) planConnections(a *Account) {
	tlsByUser := a.tlsUseByUser()
	for _, app := range a.programs {
		user := app.old

		// If the user isn't connected at the moment, assume TLS only if the old servers required it.
		hasTLS, isConnected := tlsByUser[cmp.Or(user.NKey, user.Name)]
		if !isConnected {
			hasTLS = p.old.Server.HasTLS && !p.old.Server.AllowsPlain
		}

		// There are two reasons for a proxy, and neither applies to a WebSocket-only application, which a proxy can't
		// serve:
		//   - The application lacks TLS. But one with an nkey has security settings already, so it should turn on TLS
		//     itself.
		//   - The application sends no login. A client certificate doesn't count as one.
		sendsLogin := user.Login != oldconf.LoginNone && user.Login != oldconf.LoginCertificate
		isOnlyWebSocket := len(user.ConnectionTypes) > 0 && !slices.Contains(user.ConnectionTypes, "STANDARD")
		proxyMayAddTLS := user.NKey == "" && !isOnlyWebSocket
		app.UsesProxy = (proxyMayAddTLS && !hasTLS) ||
			(!sendsLogin && !isOnlyWebSocket)
		p.reportConnectionChanges(app, hasTLS, sendsLogin)
	}
}

// tlsUseByUser reports, for each user connected to the old account, whether all of that user's connections use TLS. The
// entry for "" covers all connections, and serves for applications that have no username.
func (a *Account) tlsUseByUser() map[string]bool {
	hasTLS := map[string]bool{}
	for _, c := range a.connections {
		for _, user := range []string{c.User, ""} {
			allUseTLS, isSeen := hasTLS[user]
			hasTLS[user] = c.TLSVersion != "" && (allUseTLS || !isSeen) // one connection without TLS makes it false for good
		}
	}
	return hasTLS
}

// reportConnectionChanges adds findings to the migration plan about how an application must connect in the future. Each
// finding has a problem and advice. Their texts are in the plural, because one finding can list several applications.
//
// hasTLS says whether the application is known to use TLS, and hasLogin whether it sends a password, token or key.
func (p *planner) reportConnectionChanges(app *Program, hasTLS, hasLogin bool) {
	report := func(kind Kind, problem, advice string) {
		p.addFinding(Finding{Kind: kind, What: problem, Instead: advice, Who: []string{string(app.Handle)}})
	}

	// Report what has to be set up for TLS. This depends on whether the plan puts a proxy in front of the application.
	const lacksTLS = "The nodes demand TLS, and these programs are not known to use it."
	switch {
	case !hasTLS && app.UsesProxy:
		// A proxy is planned, but the application can do without it if it has settings for a CA and a token.
		report(Change, lacksTLS, "Give each the CA and its token if it has such settings. Otherwise run a separate proxy beside each: "+proxyGuide)
	case !hasTLS:
		// No proxy is planned. If the application can't be given the CA, it needs a proxy after all. It must then
		// switch to a login token, because a proxy doesn't verify an nkey.
		report(Change, lacksTLS, "Give each the CA. One that cannot take it needs a login token and its own proxy, which checks no key: "+proxyGuide)
	case app.UsesProxy && p.old.Server.VerifiesClients:
		// The application uses TLS with a client certificate, which only its proxy can still verify.
		report(Change, "A client certificate is no login in unibus.", "Give each a proxy that checks it, with --client-ca and --client-name: "+proxyGuide)
	case app.UsesProxy:
		// The application uses TLS, so its proxy needs a server certificate.
		report(Change, "These programs expect TLS of their proxy too.", "Give it --tls-cert and --tls-key: "+proxyGuide)
	}

	if app.OldLogin == oldconf.LoginNone {
		report(Change, "Connections without a login: in unibus each belongs to a user.",
			"These programs share one login token, which a proxy adds for them. To tell them apart, give each an entry in access.yaml.")
	}

	// Report the checks that the old servers made, but that won't be made any more. MoreRights marks a change that
	// gives more access than before.
	switch {
	case app.UsesProxy && hasLogin:
		report(MoreRights, "Behind a proxy, the old password or token is no longer checked: whoever reaches the proxy's port has that user's rights.",
			"Keep each proxy on the loopback interface of its program, or change the program's settings instead.")
	case app.OldLogin == oldconf.LoginCertificate:
		report(MoreRights, "A client certificate is no longer checked, unless the proxy has --client-ca. No proxy checks whether it is revoked.",
			"List only the name of its own user at each proxy.")
	}
}

// reportSessionRules adds the finding, common to all plans, that says when unibus disconnects applications.
func (p *planner) reportSessionRules() {
	p.addFinding(Finding{
		Kind: Change,
		What: "A program is disconnected when its rights change or its expiry is extended, and if its node has had no quorum for " +
			"UNIBUS_USER_TTL, by default 12 hours. Libraries reconnect by default, and a core subscriber misses what is published in that moment.",
		Instead: "Let a supervisor restart a program that never reconnects: unibusctl help account-logins",
	})
}

// reportProxyLimits adds findings for what a proxy can't do for the account's applications: serve WebSocket to those
// without a login, and follow the nodes' ping_max setting.
func (p *planner) reportProxyLimits(a *Account) {
	withoutLogin := a.usernamesWhere(func(program *Program) bool {
		u := program.old
		mayUseWebSocket := len(u.ConnectionTypes) == 0 || slices.Contains(u.ConnectionTypes, "WEBSOCKET")
		return mayUseWebSocket && (u.Login == oldconf.LoginNone || u.Login == oldconf.LoginCertificate)
	})
	for _, s := range p.old.Settings {
		if s.Name == "websocket" && len(withoutLogin) > 0 {
			p.addFinding(Finding{
				Kind: CannotMove, At: []string{s.At}, Who: withoutLogin,
				What:    "WebSocket without a password, token or key: the nodes demand one, and a proxy serves no WebSocket.",
				Instead: "Give those programs a login token.",
				Leaf:    leafForWebSocket,
			})
		}
	}

	proxied := a.usernamesWhere(func(program *Program) bool { return program.UsesProxy })
	for _, s := range p.ServerSettings {
		if s.Name == "ping_max" && len(proxied) > 0 {
			p.addFinding(Finding{
				Kind: Change, Who: proxied,
				What:    "A proxy pings its subscribers itself, so the nodes' ping_max does not apply to them.",
				Instead: "Give each proxy --ping-max " + s.Value + ".",
			})
		}
	}
}
