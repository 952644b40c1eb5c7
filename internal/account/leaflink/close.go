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
	"unibus.internal/internal/account/connreport"
	"unibus.internal/internal/natsd/sys"
)

// requestTimeout limits the request for a server's connections, and each request to close one.
const requestTimeout = 10 * time.Second

// Outdated returns the accounts whose leaf node connections must be closed when a server's metadata changes from before
// to after. These are the accounts that no longer allow leaf nodes, or whose shared subjects have changed. It has no
// side effects.
func Outdated(before, after map[string]string) []bus.AppAccount {
	return slices.DeleteFunc(sys.LeafAccountsIn(before), func(account bus.AppAccount) bool {
		isAllowed := slices.Contains(sys.LeafAccountsIn(after), account)
		return isAllowed && slices.Equal(sharesOf(account, before), sharesOf(account, after))
	})
}

// sharesOf returns the shares in a server's metadata that involve account.
func sharesOf(account bus.AppAccount, metadata map[string]string) []bus.AppShare {
	return slices.DeleteFunc(sys.AppSharesIn(metadata), func(s bus.AppShare) bool { return !s.Involves(account) })
}

// Selection specifies which leaf node connections to close on one node.
type Selection struct {
	Node           string
	MustReconnect  []bus.AppAccount // accounts whose leaf nodes must reconnect
	AllowingLeaves []bus.AppAccount // accounts that currently allow leaf nodes; those of any other account are closed too
	StartedBefore  time.Time        // if set, connections to MustReconnect accounts that started later stay open
}

// reasonToClose decides whether c is a leaf node connection that must be closed after a configuration change. It
// returns the reason as a code for the operator, or "" if c can stay open.
func (s Selection) reasonToClose(c sys.Connection) string {
	account, _ := bus.AppAccountOf(string(c.Account)) // "" unless it is an application account
	switch {
	case !c.IsLeaf:
		return ""
	// The account doesn't allow leaf nodes (any more).
	case !slices.Contains(s.AllowingLeaves, account):
		return "no_leaves"
	// What the account shares with other accounts has changed, which a leaf node learns only by reconnecting. If a
	// cutoff time is set, connections that started after it are already up to date.
	case slices.Contains(s.MustReconnect, account) && (s.StartedBefore.IsZero() || c.Start.Before(s.StartedBefore)):
		return "shares_changed"
	}
	return ""
}

// Close closes the leaf node connections that s selects, and those to accounts that don't allow leaf nodes. It returns
// how many it closed, and an error unless the server confirmed that all are closed. nc must be connected to the
// services' account, CTRL.
func Close(ctx context.Context, nc *nats.Conn, s Selection) (closed int, err error) {
	listCtx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	lists := sys.ListWithLinks(listCtx, nc, []string{s.Node}, "" /* any user */, s.MustReconnect, time.Now)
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

// closeLink asks the server to close a leaf node connection, and returns an error unless the server confirms it.
func closeLink(ctx context.Context, nc *nats.Conn, link sys.LeafLink, reason string) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	// Report the reason first, for troubleshooting. The server's own event says only that the connection was kicked.
	closing := connreport.Closing{Server: link.Server, CID: link.CID, Reason: reason}
	report, _ := json.Marshal(connreport.Batch{Closings: []connreport.Closing{closing}}) // strings and numbers always encode
	_ = nc.Publish(connreport.Subject, report)                                           // it is safe to lose a report

	if outcome := link.Kick(ctx, nc); !outcome.IsConfirmed() {
		return fmt.Errorf("nats-server on %s did not confirm that leaf node connection %d was closed: %s", link.Node, link.CID, outcome)
	}
	return nil
}
