package connreport

import (
	"cmp"
	"strings"

	"unibus.internal/bus"
)

// Explain translates e.Reason into a summary, advice and a suggested command. It needs only Kind and Reason, but uses
// Handle, Account and Token to be more specific. If this release doesn't know the reason, the summary is the reason
// itself.
func Explain(e bus.ConnectionEvent) bus.Explanation {
	// Look up the reasons that apply to both rejected logins and disconnects first.
	explanation, isKnown := accessExplanations()[e.Reason]
	if !isKnown {
		explanation, isKnown = workloadExplanations()[e.Reason]
	}
	switch {
	case isKnown: // already found
	case e.Kind == bus.Disconnect, e.Kind == bus.Stall:
		explanation, isKnown = disconnectExplanations()[e.Reason]
	case e.Reason == "token" && e.Token != "":
		// The token's ID is known, so it is the secret that is wrong.
		explanation, isKnown = explanationRow{"the login token has a wrong secret", adviceCopyToken, nextCreateToken}, true
	default:
		explanation, isKnown = refusalExplanations()[e.Reason]
	}
	if !isKnown {
		return bus.Explanation{Summary: strings.ReplaceAll(e.Reason, "_", " ")}
	}

	// Fill in the suggested command. A token without an account is a token for rooms.
	if e.Account == "" && e.Token != "" {
		explanation.Next = strings.Replace(explanation.Next, "--account {account}", "--rooms", 1)
	}
	explanation.Next = strings.NewReplacer(
		"{user}", bus.Command("%s", cmp.Or(string(e.Handle), e.NKey, "USER")),
		"{account}", bus.Command("%s", cmp.Or(string(e.Account), "ACCOUNT")),
	).Replace(explanation.Next)
	return bus.Explanation(explanation)
}

// explanationRow is a bus.Explanation that the tables of this package can write without field names.
type explanationRow struct{ Summary, Advice, Next string }

const (
	adviceCopyToken = "Copy the whole token again, without quotes, or create a new one."
	adviceRetries   = "The client can try again. If this keeps happening, check the cluster's health."
	nextCreateToken = "unibusctl token create --user {user} --account {account}"
	nextStatus      = "unibusctl status"
)

// accessExplanations maps the reason codes that can both reject a login and close a connection to their explanations.
// Each has a summary, advice and usually a suggested command, in which {user} and {account} are placeholders.
func accessExplanations() map[string]explanationRow {
	return map[string]explanationRow{
		"revoked":   {"the user was revoked, or their key was replaced", "Stop the client, or give it a valid key or token.", ""},
		"suspended": {"the user is suspended", "Their clients receive no messages until you resume the user.", "unibusctl user resume {user}"},
		"expired":   {"the user has expired", "Set a later expiry date, then create new tokens.", "unibusctl user set {user} --expires 90d"},
		"no_grant": {
			"the user has no grant for the account",
			"Check the account name, or grant the permissions that the client needs. Tokens from an ended grant must be replaced.",
			"unibusctl account grant {account} {user} --read-only",
		},
		"token_ended": {"the login token has ended", "Give the application a new token.", nextCreateToken},
		"key_disabled": {
			"the client used the machine's key, which is disabled", "Give the application a login token instead.", nextCreateToken,
		},
		"default_account": {
			"the credential is for rooms, but the user has a default account", "Use a token for that account, or another user for rooms.", "",
		},
		"leaf_rights": {
			"a leaf node needs a machine with full rights in the account", "Restore its full permissions, or use a separate account for it.",
			"unibusctl user show {user}",
		},
		"no_leaves": {
			"the account does not allow leaf nodes", "Allow leaf nodes, or stop this one.", "unibusctl account set {account} --leaves",
		},
		"too_many_rooms": {"the user is in too many rooms", "Remove the user from some rooms.", ""},
	}
}

// refusalExplanations maps the reason codes of rejected logins to their explanations. Each has a summary, advice and
// usually a suggested command, in which {user} and {account} are placeholders.
func refusalExplanations() map[string]explanationRow {
	unavailable := explanationRow{"the auth service could not decide at that moment", adviceRetries, nextStatus}
	restoring := explanationRow{"the cluster had no users yet, or was being restored", adviceRetries, nextStatus}
	badRecord := explanationRow{"the auth service cannot use the user's record", "Check the cluster.", "unibusctl doctor"}
	return map[string]explanationRow{
		"anonymous": {
			"the client sent neither a key nor a login token",
			"If it did send a token, check that it's a unibus login token, which starts with ubt_. NATS passwords don't work here.",
			"unibusctl help account-logins",
		},
		"unknown": {"the key belongs to no user", "Register the key, or check the client's key or cluster address.", "unibusctl user add --help"},
		"token":   {"no user has this login token", "It may be mistyped, from another cluster, or long expired or revoked.", "unibusctl token list"},

		"malformed_token": {"the login token is mistyped or cut off", adviceCopyToken, nextCreateToken},
		"key":             {"the client sent no valid public key", "With a creds file, the key must also be in the URL.", "unibusctl help account-logins"},
		"signature":       {"the signature does not match the key", "Give the client the seed that belongs to its public key.", ""},
		"jwt":             {"the client sent the JWT of a NATS operator", "Give it a key or a login token instead.", "unibusctl help account-logins"},
		"kind":            {"the client is no ordinary NATS client", "Connect MQTT devices to a leaf node.", "unibusctl help leaf-nodes"},
		"hook":            {"the user is a hook, which cannot connect", "Create a separate user for the application.", "unibusctl credential create --help"},
		"ambiguous": {
			"the client sent two credentials, or named two accounts, or its token is for another account",
			"Give it either a key or one token. A proxy needs a token for the account in its --account flag.", "unibusctl help account-logins",
		},
		"rooms_and_default_account": {
			"the user has both rooms and a default account", "Remove the user from its rooms, or make the client specify the account.", "",
		},
		"not_a_leaf": {
			"a leaf node sent a credential that is for clients", "Create a leaf node token for it.",
			"unibusctl token create {user} --account {account} --leaf --out DIR",
		},
		"leaf_token": {"a client sent the token of a leaf node", "Connect the client to the leaf node instead, or give it its own token.", ""},
		"too_large":  {"the user's rights are too large for a login", "Give the user fewer rooms or patterns.", "unibusctl acl explain {user}"},

		"grant_full": {
			"the user has as many connections as its grant allows", "Close connections that the application has leaked, or raise the limit.",
			"unibusctl account grant {account} {user} --max-connections N",
		},
		"account_full": {
			"the account has as many connections as it allows", "Find the user that holds them, or raise the account's limit.",
			"unibusctl conn list --account {account}",
		},
		"pace":       {"the user connects too often", "Make the client reuse its connection, or wait between attempts.", ""},
		"overloaded": {"more clients came at once than the node could admit", "The client will retry. If this continues, add CPUs.", nextStatus},
		"server_stalled": {
			"the login was allowed, but the node's server stalled or died before it admitted the client",
			"The client may have received an authorization error. Restart it if it has stopped.", nextStatus,
		},

		"no_lease": unavailable, "no_barrier": unavailable, "lease_lost": unavailable, "unswept": unavailable,
		"no_users": restoring, "restoring": restoring,
		"broken_record": badRecord, "unknown_status": badRecord,
	}
}

// disconnectExplanations maps the reason codes of closed connections to their explanations. Each has a summary and,
// where the operator can help, advice and often a suggested command, in which {user} is a placeholder.
func disconnectExplanations() map[string]explanationRow {
	return map[string]explanationRow{
		"client_closed":   {Summary: "the client closed the connection, or its process ended"},
		"session":         {Summary: "the session was renewed, which makes the client reconnect"},
		"widened":         {Summary: "the user got more rights, which makes the client reconnect"},
		"resumed":         {Summary: "the user was resumed, which makes the client reconnect"},
		"shares_changed":  {Summary: "the account's shares have changed, which makes a leaf node reconnect"},
		"server_shutdown": {Summary: "the node was stopped or restarted"},

		"slow_consumer": {
			"slow consumer: the client read too slowly, and lost the messages that waited for it",
			"Make its handler faster, share the work in a queue group, or read from a stream with a pull consumer.", "",
		},
		bus.NoRepliesReason: {
			"the client sent messages but received none, as happens without its inbox prefix",
			"If its requests time out, set that inbox prefix in the client. A client that expects no replies needs no change.",
			"unibusctl help account-rights",
		},
		"narrowed": {"the user lost a right that the connection had", "It can reconnect with fewer permissions.", "unibusctl audit list --user {user} --access"},
		"kicked":   {"the connection was closed on request, as by conn kick", "The client can reconnect.", "unibusctl audit list --user {user} --action connection.kick"},
		"cap": {
			"the user had too many connections to rooms, so the oldest was closed", "Stop some clients, or create a separate user for each.",
			"unibusctl conn list --user {user}",
		},
		"no_routes": {
			"the node was cut off from the other two, and closed the connection so that the client moves to them",
			"Check the network between the nodes.", nextStatus,
		},
		"lease_overdue": {
			"the node had no quorum for as long as a session may last, so it could not know whether the user still has access",
			"The client can reconnect to a node that has a quorum.", nextStatus,
		},
		"stale_connection": {"the client did not answer the server's pings", "Check for a frozen process or a network problem.", ""},
		"network":          {"the network connection broke", "Check whether the client crashed, or a proxy closes idle connections.", ""},
		"max_payload":      {"the client sent a message that is larger than the server allows", "Send smaller messages, or use an object store.", ""},
		"protocol":         {"the client broke the NATS protocol", "Look for a subject with white space in it, or one that is very long.", ""},
		"account_limit":    {"the server's own limit of connections was reached", "Find the user that holds them.", "unibusctl conn list"},
		"session_expired":  {"the session expired before it was renewed", "Restart the client if it has not reconnected.", nextStatus},
		"reloaded":         {"a reload of the server ended the session", "Restart the client if it has not reconnected.", ""},
	}
}
