package plan

import (
	"fmt"
	"slices"
	"strings"

	"unibus.internal/cli/unibusctl/internal/data/migrate/oldconf"
	"unibus.internal/internal/wording"
)

// explanation is the text of the finding for an old server setting that unibus doesn't have.
type explanation struct {
	kind           Kind
	what, instead  string
	connectionKind string // the kind of connection that uses the setting, if the old cluster reports that
}

// explanationOf looks up what the migration plan tells the user about a nats-server setting that unibus doesn't have.
// It returns false if there is nothing to tell.
//
// The function is one table from setting names to messages. Each entry has a kind, a sentence on what will be different
// ("move" means migrate), and advice on what to do instead.
func explanationOf(setting string) (explanation, bool) {
	// These build the three kinds of entry: a feature that is lost, a harmless difference, and a restriction that is
	// lost.
	cannotMove := func(what, instead string) explanation {
		return explanation{kind: CannotMove, what: what, instead: instead}
	}
	note := func(what, instead string) explanation { return explanation{kind: Note, what: what, instead: instead} }
	widensAccess := func(what, instead string) explanation {
		return explanation{kind: MoreRights, what: what, instead: instead}
	}
	const relay = "Connect those programs to unibus itself, or run a relay that is a client of both."

	// All account limits that unibus lacks share one message.
	if limit, ok := strings.CutPrefix(setting, "limits."); ok {
		return widensAccess("An account has no limit "+limit+" of its own.", "The limits that it has are in: unibusctl help declare-accounts"), true
	}

	// Most entries use the helpers. Three are written out as {kind, what, instead, connectionKind}, because they also
	// name a kind of connection. The plan then lists who is connected in that way.
	found, ok := map[string]explanation{
		"leafnodes": {CannotMove, "Leaf nodes: their logins do not move, and the nodes open no such connection themselves.", relay, "Leafnode"},
		"gateway":   cannotMove("Gateways: unibus is one cluster of three nodes, and joins no other.", relay),
		"mqtt":      {CannotMove, "MQTT: the nodes have no listener for it.", "Keep an MQTT broker, with a bridge that is a client of unibus.", "mqtt"},
		"websocket": {
			Note, "WebSocket has another address, and takes the same logins as the NATS port. Its own logins, cookies and origins do not move.",
			"Use wss://HOST:8470/nats.", "websocket",
		},
		"websocket.no_auth_user": cannotMove("WebSocket clients that send no login, and act as its no_auth_user: the nodes demand one.",
			"Give those programs a login token of that user."),
		"streaming": cannotMove("NATS Streaming (STAN) is no part of unibus.", "Move its channels to JetStream first."),
		"http_port": cannotMove("The monitor port has no login, so the nodes have it only on loopback. Exporters and autoscalers cannot read it.",
			"Use the metrics of unibus: unibusctl help monitoring"),
		"auth_callout": cannotMove("An auth callout: unibus has its own. The users and rights that yours gives are not in this plan.",
			"Add those programs to access.yaml, and check the rights of those in it. People can sign in: unibusctl help sso"),
		"jetstream.domain": cannotMove("A JetStream domain: a program that names it gets no response.", "Remove the domain from its settings."),
		"jetstream.key":    cannotMove("JetStream's encryption at rest: the copied streams are stored unencrypted.", "Encrypt the disks of the nodes."),
		"jetstream.limits": widensAccess("The limits of JetStream for each stream and consumer, such as max_ack_pending, do not move.",
			"Set them in the streams and consumers."),
		"tls.verify": widensAccess("The nodes ask for no client certificate, so a program's key or token alone lets it in.",
			"Limit who reaches the nodes with a firewall."),
		"tls.pinned_certs":    widensAccess("The nodes ask for no client certificate, and so pin none.", "Limit who reaches the nodes with a firewall."),
		"tls.handshake_first": cannotMove("The nodes send their INFO before the TLS handshake.", "Turn off TLS-first in the programs."),
		"no_header_support":   note("The nodes deliver messages with their headers.", ""),
		"proxy_protocol":      cannotMove("The NATS port does not take the PROXY protocol.", "Turn it off in the load balancer."),
		"proxies":             cannotMove("The nodes know no trusted proxies.", "Limit who reaches the nodes with a firewall."),
		"authorization.proxy_required": widensAccess("Users need no trusted proxy to connect to unibus.",
			"Limit who reaches the nodes with a firewall."),
		"default_sentinel": cannotMove("Connections without a JWT: in unibus each belongs to a user.", "Add those programs to access.yaml."),
		"resolver_pinned_accounts": widensAccess("The plan has all accounts of these files, also those that the servers have not pinned.",
			"Remove the others from both files."),
		"max_sub_tokens":      widensAccess("The nodes do not limit the tokens of a subscription.", ""),
		"cluster.permissions": widensAccess("All subjects pass between the nodes, which the old routes have limited.", "Deny those subjects in the grants."),
		"server_tags":         note("The nodes have no tags, so a stream cannot be placed by them.", "Remove placements from the programs."),
		"tracing":             cannotMove("Message tracing across accounts and the latency of services are not reported.", "Measure in the programs."),
		"imports.share":       cannotMove("A service in another account does not learn who calls it.", "Let the caller say so in a header."),
		"imports.inactive":    note("An import is left out: its activation token is missing, expired, revoked or for something else.", ""),
		"imports.expires":     widensAccess("The activation token of an import expires, and its share does not.", "Remove the share at that time."),
		"exports.response_threshold": note("A shared service has two minutes for its response, whatever its export has said.",
			"Let a slower one publish its result."),
		"users.without_account": cannotMove("A user is left out, because these files lack the JWT of their account.", "Add it."),
		"permissions.empty": note("An empty list of allowed subjects allows all of them in nats-server, and so in this plan.",
			`To allow none, write deny: [">"] in access.yaml.`),
		"authorization.permissions": note("nats-server ignores the permissions beside a single user or token, so the plan gives full access.",
			"To enforce them, write them into access.yaml."),
	}[setting]
	return found, ok
}

// reportSettings accounts for each old setting that isn't migrated as part of an account, user or limit. It either adds
// a finding, or lists the setting in p.Replaced if applications won't notice the difference.
func (p *planner) reportSettings() {
	for _, setting := range p.old.Settings {
		// A setting has an explanation if applications will notice that it is gone.
		explained, isExplained := explanationOf(setting.Name)
		oldAccount := p.old.Account(setting.Account)
		switch {
		case setting.Unknown:
			p.addFinding(Finding{
				Kind: UnknownSetting, At: []string{setting.At},
				What:    fmt.Sprintf("%s is no setting that this release knows, and no variable in use. Nothing of it moves.", wording.Quote(setting.Name)),
				Instead: "If the old server acts on it, check what it does, above all to rights.",
			})
		case setting.Name == "http_port" && !p.old.Server.HasOpenMonitor: // other hosts couldn't reach the old monitor port either
			p.Replaced = append(p.Replaced, setting.Name)
		case !isExplained || (oldAccount != nil && oldAccount.IsSystem): // nobody will notice, or it belongs to the system account
			// List the cluster, tls and resolver blocks once each, instead of listing every setting in them.
			block, _, _ := strings.Cut(setting.Name, ".")
			if block != "cluster" && block != "tls" && block != "resolver" {
				block = setting.Name
			}
			p.Replaced = append(p.Replaced, block)
		default:
			p.addFinding(Finding{
				Kind: explained.kind, What: explained.what, Instead: explained.instead, Leaf: leafForSetting(setting.Name),
				At: []string{setting.At}, Who: p.affectedBySetting(setting, explained),
			})
		}
	}

	slices.Sort(p.Replaced)
	p.Replaced = slices.Compact(p.Replaced)
}

// affectedBySetting lists who is affected when an old server setting isn't migrated, for display in the plan. The
// entries are usernames, or phrases about current connections. The list is empty if that isn't known. explained is the
// plan's message about the setting.
func (p *planner) affectedBySetting(setting oldconf.Setting, explained explanation) (who []string) {
	switch owner := p.account(setting.Account); {
	case explained.connectionKind != "": // the setting enables a kind of connection, such as MQTT
		who = p.describeConnectionsOfKind(explained.connectionKind)
		areConnectionsKnown := !slices.ContainsFunc(p.Accounts, func(a *Account) bool { return !a.hasReadConnections })
		if len(who) == 0 && areConnectionsKnown {
			return []string{"nobody is connected in this way now"}
		}
	case setting.Name == "permissions.empty": // the finding's location in the file already shows who is affected
	case owner != nil: // the setting belongs to one account, so it affects all applications there
		return owner.usernamesWhere(anyProgram)
	case setting.Name == "jetstream.domain": // affects every application that may use JetStream
		for _, a := range p.Accounts {
			if a.old.HasJetStream {
				who = append(who, a.usernamesWhere(func(program *Program) bool { return mayPublish(program.Rights, "$JS.>") })...)
			}
		}
	}
	return who
}
