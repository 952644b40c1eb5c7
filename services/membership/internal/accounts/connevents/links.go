package connevents

import (
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
)

// This file handles the events of leaf node connections (links).

// linkWindow is how long a link counts as failing after its last failure. A site waits 30 s after detecting a loop, and
// in some rounds the servers may break that loop elsewhere.
const linkWindow = 3 * time.Minute

// explainLinkFailure explains why a remote site's leaf node connection closed, and how to fix it. isFailure is false
// for other reasons, such as a disconnect that the cluster decided on.
func explainLinkFailure(reason string) (explanation bus.Explanation, isFailure bool) {
	const checkNetwork = "Check the site's server, and its network."
	switch reason {
	case "max_payload":
		explanation.Summary = "the site sent a message that is larger than the cluster allows"
		explanation.Advice = "Delete that message from the site's stream, and give the site the cluster's max_payload."
	case reasonSlowConsumer:
		explanation.Summary = "the site read too slowly, and lost the messages that waited for it"
		explanation.Advice = "Subscribe to fewer subjects at the site. If it mirrors or sources a stream, see the steps for a slow link in unibusctl help leaf-nodes."
	case "duplicate_remote_leafnode_connection":
		explanation.Summary = "a server with the same name has replaced the link"
		explanation.Advice = "If this repeats, two servers have the same server_name. Give each its own."
	case "cluster_names_identical":
		explanation.Summary = "the site's cluster has the same name as this one"
		explanation.Advice = "Rename the site's cluster."
	case "protocol": // the server has no separate reason for a loop
		explanation.Summary = "the links form a loop, or the site broke the NATS protocol"
		explanation.Advice = `Look for "Loop detected" in the site's log. A site may have only one way into the account.`
	case "network":
		explanation.Summary = "the network connection broke"
		explanation.Advice = checkNetwork
	case "stale_connection":
		explanation.Summary = "the site did not answer the server's pings"
		explanation.Advice = checkNetwork
	case "client_closed":
		explanation.Summary = "the site closed the link, or its server ended"
		explanation.Advice = "If this repeats, read the site's log. Its max_payload may be below the cluster's."
	default:
		return explanation, false
	}
	return explanation, true
}

// explainForLink returns e's explanation, with wording and commands that suit a remote site's leaf node connection.
func explainForLink(e bus.ConnectionEvent) bus.Explanation {
	if explanation, isFailure := explainLinkFailure(e.Reason); isFailure && e.Kind == bus.Disconnect {
		return explanation
	}

	explanation := e.Explanation
	if needsNewToken(e) {
		explanation.Advice = "Give the site the link.conf of a new token."
		explanation.Next = bus.Command("unibusctl token create %s --account %s --leaf --out DIR", e.Handle, e.Account)
	}
	return explanation
}

// needsNewToken reports whether a new login token would fix the cause of e.
func needsNewToken(e bus.ConnectionEvent) bool {
	// These reasons mean that the token has expired or been revoked, is mistyped, or isn't a token for a leaf node.
	switch e.Reason {
	case "token_ended", "malformed_token", "not_a_leaf":
		return true
	// The reason "token" means that no token matched. If the token's ID was recognized, only its secret is wrong.
	case "token":
		return e.Token != ""
	}
	return false
}

// isLeafEvent reports whether the connection in e came from a leaf node. Leaf nodes log in with a special kind of
// token, so it looks up the token that was used.
func isLeafEvent(state access.State, e event) bool {
	key, err := bus.ParseUserKey(e.User)
	if err != nil {
		return false
	}

	// An unknown user or token yields a zero value, whose Leaf is false.
	u, _, _ := state.User(key)
	token, _ := u.LoginToken(e.Token)

	// The exception is the rejection "leaf_token", which means "this is a leaf node's token, but you are an ordinary
	// client".
	return token.Leaf && e.Reason != "leaf_token"
}

// isFailingLink reports whether disconnect e shows a leaf node connection that fails repeatedly. The count alone isn't
// enough, because one failure closes the connections of all of a site's servers.
func isFailingLink(e event) bool {
	_, isFailure := explainLinkFailure(e.Reason)
	isRepeated := e.RunCount >= minRunCount && e.LinkStart.After(e.RunStart)
	return isFailure && isRepeated
}
