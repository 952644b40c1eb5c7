package plan

import (
	"fmt"
	"slices"
	"strings"

	"unibus.internal/cli/unibusctl/internal/data/migrate/oldconf"
	"unibus.internal/cli/unibusctl/internal/term"
)

// explanation is what the plan says about a setting that programs or operators will miss.
type explanation struct {
	kind          Kind
	what, instead string
	connections   string // the kind of the connections that use it, if the old cluster can tell
}

func explanationOf(setting string) (explanation, bool) {
	cannot := func(what, instead string) explanation {
		return explanation{kind: CannotMove, what: what, instead: instead}
	}
	note := func(what, instead string) explanation { return explanation{kind: Note, what: what, instead: instead} }
	wider := func(what, instead string) explanation {
		return explanation{kind: MoreRights, what: what, instead: instead}
	}
	const relay = "Connect those programs to unibus itself, or run a relay that is a client of both."
	if limit, ok := strings.CutPrefix(setting, "limits."); ok {
		return wider("An account has no limit "+limit+" of its own.", "The limits that it has are in: unibusctl help declare-accounts"), true
	}
	e, ok := map[string]explanation{
		"leafnodes": {CannotMove, "Leaf nodes: their logins do not move, and the nodes open no such connection themselves.", relay, "Leafnode"},
		"gateway":   cannot("Gateways: unibus is one cluster of three nodes, and joins no other.", relay),
		"mqtt":      {CannotMove, "MQTT: the nodes have no listener for it.", "Keep an MQTT broker, with a bridge that is a client of unibus.", "mqtt"},
		"websocket": {
			Note, "WebSocket has another address, and takes the same logins as the NATS port. Its own logins, cookies and origins do not move.",
			"Use wss://HOST:8470/nats.", "websocket",
		},
		"websocket.no_auth_user": cannot("WebSocket clients that send no login, and act as its no_auth_user: the nodes demand one.",
			"Give those programs a login token of that user."),
		"streaming": cannot("NATS Streaming (STAN) is no part of unibus.", "Move its channels to JetStream first."),
		"http_port": cannot("The monitor port has no login, so the nodes have it only on loopback. Exporters and autoscalers cannot read it.",
			"Use the metrics of unibus: unibusctl help monitoring"),
		"auth_callout": cannot("An auth callout: unibus has its own. The users and rights that yours gives are not in this plan.",
			"Add those programs to access.yaml, and check the rights of those in it. People can sign in: unibusctl help sso"),
		"jetstream.domain": cannot("A JetStream domain: a program that names it gets no response.", "Remove the domain from its settings."),
		"jetstream.key":    cannot("JetStream's encryption at rest: the copied streams are stored unencrypted.", "Encrypt the disks of the nodes."),
		"jetstream.limits": wider("The limits of JetStream for each stream and consumer, such as max_ack_pending, do not move.",
			"Set them in the streams and consumers."),
		"tls.verify": wider("The nodes ask for no client certificate, so a program's key or token alone lets it in.",
			"Limit who reaches the nodes with a firewall."),
		"tls.pinned_certs":    wider("The nodes ask for no client certificate, and so pin none.", "Limit who reaches the nodes with a firewall."),
		"tls.handshake_first": cannot("The nodes send their INFO before the TLS handshake.", "Turn off TLS-first in the programs."),
		"no_header_support":   note("The nodes deliver messages with their headers.", ""),
		"proxy_protocol":      cannot("The NATS port does not take the PROXY protocol.", "Turn it off in the load balancer."),
		"proxies":             cannot("The nodes know no trusted proxies.", "Limit who reaches the nodes with a firewall."),
		"authorization.proxy_required": wider("Users need no trusted proxy to connect to unibus.",
			"Limit who reaches the nodes with a firewall."),
		"default_sentinel": cannot("Connections without a JWT: in unibus each belongs to a user.", "Add those programs to access.yaml."),
		"resolver_pinned_accounts": wider("The plan has all accounts of these files, also those that the servers have not pinned.",
			"Remove the others from both files."),
		"max_sub_tokens":      wider("The nodes do not limit the tokens of a subscription.", ""),
		"cluster.permissions": wider("All subjects pass between the nodes, which the old routes have limited.", "Deny those subjects in the grants."),
		"server_tags":         note("The nodes have no tags, so a stream cannot be placed by them.", "Remove placements from the programs."),
		"tracing":             cannot("Message tracing across accounts and the latency of services are not reported.", "Measure in the programs."),
		"imports.share":       cannot("A service in another account does not learn who calls it.", "Let the caller say so in a header."),
		"imports.inactive":    note("An import is left out: its activation token is missing, expired, revoked or for something else.", ""),
		"imports.expires":     wider("The activation token of an import expires, and its share does not.", "Remove the share at that time."),
		"exports.response_threshold": note("A shared service has two minutes for its response, whatever its export has said.",
			"Let a slower one publish its result."),
		"users.without_account": cannot("A user is left out, because these files lack the JWT of their account.", "Add it."),
		"permissions.empty": note("An empty list of allowed subjects allows all of them in nats-server, and so in this plan.",
			`To allow none, write deny: [">"] in access.yaml.`),
		"authorization.permissions": note("nats-server ignores the permissions beside a single user or token, so the plan gives full access.",
			"To enforce them, write them into access.yaml."),
	}[setting]
	return e, ok
}

// explainSettings accounts for each setting that is no part of an account, a user or a limit.
func (p *planner) explainSettings() {
	for _, s := range p.old.Settings {
		e, isExplained := explanationOf(s.Name)
		old := p.old.Account(s.Account)
		switch {
		case s.Unknown:
			p.addFinding(Finding{
				Kind: UnknownSetting, At: []string{s.At},
				What:    fmt.Sprintf("%s is no setting that this release knows, and no variable in use. Nothing of it moves.", term.Quote(s.Name)),
				Instead: "If the old server acts on it, check what it does, above all to rights.",
			})
		case s.Name == "http_port" && !p.old.Server.HasOpenMonitor:
			p.Replaced = append(p.Replaced, s.Name)
		case !isExplained || (old != nil && old.IsSystem):
			block, _, _ := strings.Cut(s.Name, ".")
			if block != "cluster" && block != "tls" && block != "resolver" {
				block = s.Name
			}
			p.Replaced = append(p.Replaced, block)
		default:
			p.addFinding(Finding{Kind: e.kind, What: e.what, Instead: e.instead, Leaf: leafForSetting(s.Name), At: []string{s.At}, Who: p.usersOfSetting(s, e)})
		}
	}
	slices.Sort(p.Replaced)
	p.Replaced = slices.Compact(p.Replaced)
}

func (p *planner) usersOfSetting(s oldconf.Setting, e explanation) (who []string) {
	switch a := p.account(s.Account); {
	case e.connections != "":
		who = p.connectedAs(e.connections)
		wereAllRead := !slices.ContainsFunc(p.Accounts, func(a *Account) bool { return !a.hasReadConnections })
		if len(who) == 0 && wereAllRead {
			return []string{"nobody is connected in this way now"}
		}
	case s.Name == "permissions.empty": // the finding's place in the file already shows whom it concerns
	case a != nil:
		return a.handles(anyProgram)
	case s.Name == "jetstream.domain":
		for _, a := range p.Accounts {
			if a.old.HasJetStream {
				who = append(who, a.handles(func(program *Program) bool { return mayUse(program.Rights, true, "$JS.>") })...)
			}
		}
	}
	return who
}
