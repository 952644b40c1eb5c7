package cmdutil

import (
	"slices"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"

	"unibus.internal/bus"
	"unibus.internal/internal/wildcard"
)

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

func CheckAccountsComplete(list bus.AppAccountList) error {
	if len(list.Missing) == 0 {
		return nil
	}
	return bus.E(bus.Unavailable, "node %s did not answer, so the totals omit its connections, and any streams that are stored only there",
		strings.Join(list.Missing, ", ")).WithHint("unibusctl cluster status")
}

func ShareHeader() table.Row { return table.Row{"from", "to", "shares", "name", "as"} }

func ShareRow(s bus.AppShareInfo) table.Row { return table.Row{s.From, s.To, s.Kind, s.Name(), s.As} }

func WarnAboutShares(a *App, shares []bus.AppShareInfo, grants []bus.GrantInfo) {
	isShown := map[string]bool{} // two shares can have the same warning
	for _, s := range shares {
		if len(s.MissingOn) > 0 {
			a.Infof("WARNING: the share %q is missing on %s, and works on the other nodes only. A share is an export from one account to "+
				"another. To add it everywhere, run: %s",
				s.AppShare, strings.Join(s.MissingOn, " and "), ApplyHint(a))
		}
		for _, warning := range s.Warnings {
			if !isShown[warning] {
				isShown[warning] = true
				a.Infof("WARNING: %s", warning)
			}
		}
		for _, g := range grants {
			if isMuteResponder(g.AccountAccess, s.AppShare) {
				a.Infof("WARNING: user %s receives the requests of account %s on subject %s, but cannot reply. To reply to another account, "+
					"the user needs permission to publish to %s. See unibusctl help sharing",
					g.Handle, s.To, s.Subject, bus.ShareReplies)
			}
		}
	}
}

// isMuteResponder reports whether a grant is that of a responder of a shared service, and lacks the right to reply across the share.
// The requester then gets only a timeout.
func isMuteResponder(g bus.AccountAccess, s bus.AppShare) bool {
	if s.Kind != bus.ShareService || g.Account != s.From || g.Mode != bus.AccountPatterns {
		return false
	}
	permissions := g.CredentialPermissions()
	mayPublish := func(subject string) bool {
		return permissions.Decide(bus.SubjectUse{Publish: true, Subject: subject}).Allowed
	}
	if !permissions.Responses.IsZero() || mayPublish(strings.Replace(bus.ShareReplies, ">", "server.request", 1)) {
		return false
	}
	namesService := slices.ContainsFunc(permissions.Subscribe.Allow, func(pattern string) bool {
		subject, _, _ := strings.Cut(pattern, " ") // a queue group may follow
		return subject != ">" && wildcard.Overlaps(subject, s.Subject)
	})
	repliesInAccount := permissions.Decide(bus.SubjectUse{Subject: s.Subject}).Allowed && mayPublish("_INBOX.client.request")
	return namesService || repliesInAccount
}

// SharesIn returns each share of the accounts once.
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
