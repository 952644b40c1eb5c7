package connevents

import (
	"encoding/json"
	"net"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/logline"
	"unibus.internal/services/membership/internal/accounts/violations"
)

// This file finds clients that haven't set the inbox prefix of their user's private inbox. nats-server rejects their
// subscription for replies, but reports that only in its log. What the nodes can see is a client that sends messages,
// and never receives one.

// minReplyWait is how long a publisher must have been connected to count as waiting for a reply. A command that
// publishes without asking for an acknowledgement exits sooner.
const minReplyWait = time.Second

// traffic is what a client has done since it connected.
type traffic struct {
	sent, received int64
	age            time.Duration
}

// readTraffic returns the traffic in a server's disconnect event.
func readTraffic(disconnectEvent []byte, age time.Duration) traffic {
	var counters struct{ Sent, Received struct{ Msgs int64 } }
	_ = json.Unmarshal(disconnectEvent, &counters) // without counters, the client isn't reported
	return traffic{sent: counters.Sent.Msgs, received: counters.Received.Msgs, age: age}
}

// lacksReplies reports whether a client with these permissions, which include a private inbox, seems to have waited for
// replies in vain.
func (t traffic) lacksReplies(rights bus.AccountRights) bool {
	isPublisher := func(p bus.Preset) bool { return strings.HasPrefix(string(p), "publish:") }
	sendsOnlyRequests := len(rights.Presets) > 0 && len(rights.Publish.Allow) == 0 && !slices.ContainsFunc(rights.Presets, isPublisher)
	return t.sent > 0 && t.received == 0 && (sendsOnlyRequests || t.age >= minReplyWait)
}

// privateInboxRights returns a user's permissions in an account. ok is false unless they include a private inbox.
func privateInboxRights(state access.State, key bus.UserKey, account bus.AppAccount) (_ bus.AccountRights, ok bool) {
	u, _, _ := state.User(key)
	grant, hasGrant := u.GrantFor(account, state.Now)
	return grant.AccountRights, hasGrant && grant.Inbox != ""
}

// HasPrivateInboxes reports whether any user of account has a private inbox, or any user at all if account is empty. If
// not, [Tracker.Stalls] finds nothing.
func HasPrivateInboxes(state access.State, account bus.AppAccount) bool {
	for u := range access.UsersOfAccount(state, account) {
		if slices.ContainsFunc(u.ValidGrants(state.Now), func(g record.AccountGrant) bool { return g.Inbox != "" }) {
			return true
		}
	}
	return false
}

// accountLogin identifies the connections that use one credential in one account.
type accountLogin struct {
	user, token string
	account     bus.AppAccount
}

// deniedPublishers holds the nodes on which each login has been denied a publication, for the logins that have never been
// denied an inbox. That explains why they receive nothing: such a node would also have reported a wrong inbox prefix.
type deniedPublishers map[accountLogin][]string

func (t *Tracker) findDeniedPublishers() deniedPublishers {
	events, _ := t.events.find(t.cfg.Now(), func(e event) bool { return e.Kind == bus.Violation })

	denied := deniedPublishers{}
	for _, e := range events {
		if key := (accountLogin{e.User, e.Token, e.Account}); e.Reason == string(logline.Publish) {
			denied[key] = append(denied[key], e.Node)
		}
	}
	for _, e := range events {
		if e.Reason == string(logline.Subscribe) && e.Subject == violations.AnyInbox {
			delete(denied, accountLogin{e.User, e.Token, e.Account})
		}
	}
	return denied
}

// correct returns e as an ordinary disconnect if a denied publication explains its lack of replies. That can't be
// decided when e is recorded, because violations are reported later.
func (d deniedPublishers) correct(e event) event {
	if e.Reason == bus.NoRepliesReason && slices.Contains(d[accountLogin{e.User, e.Token, e.Account}], e.Node) {
		e.Reason = "client_closed"
		e.Detail = ""
	}
	return e
}

// Stalls returns an event for each user, account and token with open connections that seem to lack their inbox prefix.
func (t *Tracker) Stalls(state access.State, open []bus.ConnectionInfo) (stalls []bus.ConnectionEvent) {
	denied := t.findDeniedPublishers()
	indexByLogin := map[accountLogin]int{}

	for _, c := range open {
		// A client with the right prefix has a subscription for its replies.
		rights, isPrivate := privateInboxRights(state, c.SignPub, c.Account)
		seen := traffic{sent: c.InMsgs, received: c.OutMsgs, age: state.Now.Sub(c.Since)}
		if !isPrivate || c.Subscriptions > 0 || !seen.lacksReplies(rights) {
			continue
		}

		key := accountLogin{c.NKey, c.Token, c.Account}
		if slices.Contains(denied[key], c.Server) {
			continue
		}
		if i, isListed := indexByLogin[key]; isListed {
			stalls[i].Count++
			continue
		}

		host, _, _ := net.SplitHostPort(c.Address) // the other events have no port either
		indexByLogin[key] = len(stalls)
		stalls = append(stalls, describe(state, event{
			Kind: bus.Stall, User: c.NKey, Account: c.Account, Token: c.Token, Reason: bus.NoRepliesReason, Detail: rights.Inbox,
			Node: c.Server, Address: host, Client: c.Name, Count: 1, First: c.Since, Last: state.Now,
		}))
	}
	return stalls
}
