// Package leaflink closes leaf node connections after a configuration reload, so that they reconnect under the new
// configuration.
//
// On a reload, nats-server applies account and import changes to clients but not to leaf nodes (see reloadAuthorization in
// its reload.go). A leaf node that stayed connected would keep receiving subjects that are no longer shared with its
// account, miss newly shared ones, and even stay connected after its account was removed.
package leaflink

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/sys"
	"unibus.internal/internal/connreport"
)

// requestTimeout limits the list of a server's connections, and each kick.
const requestTimeout = 10 * time.Second

// Outdated returns the accounts whose links must end when a server's metadata changes from before to after. It is a pure function.
func Outdated(before, after map[string]string) []bus.AppAccount {
	return slices.DeleteFunc(sys.LeafAccountsIn(before), func(account bus.AppAccount) bool {
		isAllowed := slices.Contains(sys.LeafAccountsIn(after), account)
		return isAllowed && slices.Equal(sharesOf(account, before), sharesOf(account, after))
	})
}

func sharesOf(account bus.AppAccount, metadata map[string]string) []bus.AppShare {
	return slices.DeleteFunc(sys.AppSharesIn(metadata), func(s bus.AppShare) bool { return !s.Involves(account) })
}

// Selection names links of one node.
type Selection struct {
	Node     string
	Accounts []bus.AppAccount
	Allowed  []bus.AppAccount // the accounts that allow leaf nodes now
	Before   time.Time        // if it is set, later links to these stay
}

// reasonToClose returns the reason for the operator, or "" if the connection stays.
func (s Selection) reasonToClose(c sys.Connection) string {
	account, _ := bus.AppAccountOf(string(c.Account))
	switch {
	case !c.IsLeaf:
		return ""
	case !slices.Contains(s.Allowed, account):
		return "no_leaves"
	case slices.Contains(s.Accounts, account) && (s.Before.IsZero() || c.Start.Before(s.Before)):
		return "shares_changed"
	}
	return ""
}

// Close closes the selected links, and any to an account that allows none. It returns an error unless the server has confirmed the
// end of all. nc is a connection to account CTRL.
func Close(ctx context.Context, nc *nats.Conn, s Selection) (closed int, err error) {
	listCtx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	lists := sys.ListWithLinks(listCtx, nc, []string{s.Node}, "", s.Accounts, time.Now)
	if slices.Contains(lists.Missing, s.Node) {
		return 0, fmt.Errorf("cannot get the list of connections from nats-server on %s", s.Node)
	}
	for _, list := range lists.Whole {
		for _, c := range list.Rows {
			reason := s.reasonToClose(c)
			if list.Node != s.Node || reason == "" {
				continue
			}
			link := sys.LeafLink{Server: list.Server, Node: list.Node, Account: string(c.Account), CID: c.CID}
			if err := closeLink(ctx, nc, link, reason); err != nil {
				return closed, err
			}
			closed++
		}
	}
	return closed, nil
}

func closeLink(ctx context.Context, nc *nats.Conn, link sys.LeafLink, reason string) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	closing := connreport.Closing{Server: link.Server, CID: link.CID, Reason: reason}
	report, _ := json.Marshal(connreport.Batch{Closings: []connreport.Closing{closing}}) // texts and numbers never fail
	_ = nc.Publish(connreport.Subject, report)                                           // a report may be lost
	if outcome := link.Kick(ctx, nc); !outcome.IsConfirmed() {
		return fmt.Errorf("nats-server on %s did not confirm that leaf node connection %d was closed: %s", link.Node, link.CID, outcome)
	}
	return nil
}
