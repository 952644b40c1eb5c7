package connevents

import (
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
)

// This file has what differs for the link of a leaf node.

// linkWindow is how long after its last failure a link counts as failing. A site waits 30 s after a loop, and the servers may break
// that loop elsewhere in some rounds.
const linkWindow = 3 * time.Minute

// linkFault returns the words for a reason of a disconnect that nobody in the cluster has decided.
func linkFault(reason string) (x bus.Explanation, isFault bool) {
	const checkNetwork = "Check the site's server, and its network."
	switch reason {
	case "max_payload":
		x.Summary = "the site sent a message that is larger than the cluster allows"
		x.Advice = "Delete that message from the site's stream, and give the site the cluster's max_payload."
	case reasonSlowConsumer:
		x.Summary = "the site read too slowly, and lost the messages that waited for it"
		x.Advice = "Subscribe to fewer subjects at the site. If it mirrors or sources a stream, see the steps for a slow link in unibusctl help site-streams."
	case "duplicate_remote_leafnode_connection":
		x.Summary = "a server with the same name has replaced the link"
		x.Advice = "If this repeats, two servers have the same server_name. Give each its own."
	case "cluster_names_identical":
		x.Summary = "the site's cluster has the same name as this one"
		x.Advice = "Rename the site's cluster."
	case "protocol": // a server has no reason of its own for a loop
		x.Summary = "the links form a loop, or the site broke the NATS protocol"
		x.Advice = `Look for "Loop detected" in the site's log. A site may have only one way into the account.`
	case "network":
		x.Summary = "the network connection broke"
		x.Advice = checkNetwork
	case "stale_connection":
		x.Summary = "the site did not answer the server's pings"
		x.Advice = checkNetwork
	case "client_closed":
		x.Summary = "the site closed the link, or its server ended"
		x.Advice = "If this repeats, read the site's log. Its max_payload may be below the cluster's."
	default:
		return x, false
	}
	return x, true
}

// explainForLink returns e's explanation in words and commands that suit a site.
func explainForLink(e bus.ConnectionEvent) bus.Explanation {
	if x, isFault := linkFault(e.Reason); isFault && e.Kind == bus.Disconnect {
		return x
	}
	x := e.Explanation
	if needsNewToken(e) {
		x.Advice = "Give the site the link.conf of a new token."
		x.Next = bus.Command("unibusctl token create %s --account %s --leaf --out DIR", e.Handle, e.Account)
	}
	return x
}

// needsNewToken reports whether a new login token would fix the cause of e.
func needsNewToken(e bus.ConnectionEvent) bool {
	switch e.Reason {
	case "token_ended", "malformed_token", "not_a_leaf":
		return true
	case "token": // with a known ID, the secret is wrong
		return e.Token != ""
	}
	return false
}

// isOfLink reports whether e is about the token of a leaf node, and not about a client that has sent one.
func isOfLink(state access.State, e event) bool {
	key, err := bus.ParseUserKey(e.User)
	if err != nil {
		return false
	}
	u, _, _ := state.User(key)
	token, _ := u.LoginToken(e.Token)
	return token.Leaf && e.Reason != "leaf_token"
}

// isFailingLink reports whether the disconnect e ends a link again and again. The count alone does not show that, because one
// fault ends the links of all servers of a site.
func isFailingLink(e event) bool {
	_, isFault := linkFault(e.Reason)
	isRepeated := e.RunCount >= minRunCount && e.LinkStart.After(e.RunStart)
	return isFault && isRepeated
}
