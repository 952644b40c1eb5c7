package cmdutil

import (
	"slices"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/bus/wire/wildcard"
	"unibus.internal/internal/control/natsperm"
)

// FindGrant returns the grant for an application account, and reports whether grants contains one.
func FindGrant(grants []bus.GrantInfo, account bus.AppAccount) (bus.GrantInfo, bool) {
	for _, g := range grants {
		if g.Account == account {
			return g, true
		}
	}
	return bus.GrantInfo{}, false
}

// AccountsTimeout is the default limit for listing accounts. It covers the wait for a server that does not answer.
const AccountsTimeout = 15 * time.Second

// CheckAccountsComplete returns an error if any node's figures are missing from list.
func CheckAccountsComplete(list bus.AppAccountList) error {
	if len(list.Missing) == 0 {
		return nil
	}
	return bus.E(bus.Unavailable, "node %s did not answer, so the totals omit its connections, and any streams that are stored only there",
		strings.Join(list.Missing, ", ")).WithHint("unibusctl cluster status")
}

// ShareHeader returns the table header for ShareRow.
func ShareHeader() table.Row { return table.Row{"from", "to", "shares", "name", "as"} }

func ShareRow(s bus.AppShareInfo) table.Row { return table.Row{s.From, s.To, s.Kind, s.Name(), s.As} }

// WarnAboutShares prints warnings about shares (exports from one account to another): shares that some nodes lack, the
// warnings that the cluster reported, and users whose grants don't let them use a share as they seem meant to.
func WarnAboutShares(a *App, shares []bus.AppShareInfo, grants []bus.GrantInfo) {
	printed := map[string]bool{} // two shares can have the same warning
	for _, share := range shares {
		if len(share.MissingOn) > 0 {
			a.Infof("WARNING: the share %q is missing on %s, and works on the other nodes only. A share is an export from one account to "+
				"another. To add it everywhere, an operator runs: %s",
				share.AppShare, strings.Join(share.MissingOn, " and "), ApplyHint(a))
		}

		for _, warning := range share.Warnings {
			if !printed[warning] {
				printed[warning] = true
				a.Infof("WARNING: %s", warning)
			}
		}

		for _, grant := range grants {
			if isResponderUnableToReply(grant.AccountAccess, share.AppShare) {
				a.Infof("WARNING: user %s receives the requests of account %s on subject %s, but cannot reply. To reply to another account, "+
					"the user needs permission to publish to %s. See unibusctl help sharing",
					grant.Handle, share.To, share.Subject, protocol.ShareReplies)
			}
			WarnOfLocalConsumerPreset(a, grant.AccountAccess, share.AppShare)
		}
	}
}

// WarnOfLocalConsumerPreset warns if granted has a consume preset for the consumer that share imports. That preset reaches
// only the account's own consumers.
func WarnOfLocalConsumerPreset(a *App, granted bus.AccountAccess, share bus.AppShare) {
	local := bus.Preset("consume:" + share.Name())
	shared := bus.SharedConsumerPreset(share)
	isImported := share.Kind == bus.ShareConsumer && share.To == granted.Account
	if isImported && slices.Contains(granted.Presets, local) && !slices.Contains(granted.Presets, shared) {
		a.Infof("WARNING: account %s: the preset %s doesn't reach the consumer that account %s shares. For that, use %s",
			granted.Account, local, share.From, bus.Command("--preset %s", shared))
	}
}

// isResponderUnableToReply detects a common mistake in the grant of a user who serves a NATS service that is shared
// with another account. Requests from that account have reply subjects under "_R_." (protocol.ShareReplies) instead of
// "_INBOX.". If the grant doesn't allow publishing there, the requester gets only a timeout.
//
// It returns true if grant has that flaw, and appears to be meant for a responder of share.
func isResponderUnableToReply(grant bus.AccountAccess, share bus.AppShare) bool {
	// This concerns only a grant with subject patterns, in the account that offers the service.
	if share.Kind != bus.ShareService || grant.Account != share.From || grant.Mode != bus.AccountPatterns {
		return false
	}

	permissions := natsperm.ForCredential(grant.AccountRights)
	mayPublish := func(subject string) bool {
		return natsperm.Decide(permissions, bus.SubjectUse{Publish: true, Subject: subject}).Allowed
	}

	// All is well if the grant has allow_responses, or allows a sample reply subject, "_R_.server.request".
	if !permissions.Responses.IsZero() || mayPublish(strings.Replace(protocol.ShareReplies, ">", "server.request", 1)) {
		return false
	}

	// The user can't reply, but may not be a responder at all. Look for either of two signs. First, a subscribe pattern
	// other than ">" matches the service's subject.
	namesServiceSubject := slices.ContainsFunc(permissions.Subscribe.Allow, func(pattern string) bool {
		subject, _, _ := strings.Cut(pattern, " ") // a queue group may follow
		return subject != ">" && wildcard.Overlaps(subject, share.Subject)
	})

	// Second, the user can receive the requests, and could answer one from their own account, as tested with a sample
	// inbox.
	canServeOwnAccount := natsperm.Decide(permissions, bus.SubjectUse{Subject: share.Subject}).Allowed && mayPublish("_INBOX.client.request")
	return namesServiceSubject || canServeOwnAccount
}

// SharesIn returns the shares of all accounts in list, without duplicates.
func SharesIn(list bus.AppAccountList) (shares []bus.AppShareInfo) {
	for _, account := range list.Accounts {
		for _, s := range account.Shares {
			if !slices.ContainsFunc(shares, func(other bus.AppShareInfo) bool { return other.AppShare == s.AppShare }) {
				shares = append(shares, s)
			}
		}
	}
	return shares
}
