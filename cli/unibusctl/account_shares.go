package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"

	"unibus.internal/bus"
	"unibus.internal/internal/wildcard"
)

// showShares prints a table of shares after an empty line, and then their warnings. grants are checked for responders who cannot
// reply.
func showShares(a *app, shares []bus.AppShareInfo, grants []bus.GrantInfo) error {
	if len(shares) == 0 {
		return nil
	}
	defer warnAboutShares(a, shares, grants)
	return errors.Join(a.PrintText("\n"), showList(a, shares, shareHeader(), shareRow))
}

func shareHeader() table.Row { return table.Row{"from", "to", "shares", "name", "as"} }

func shareRow(s bus.AppShareInfo) table.Row { return table.Row{s.From, s.To, s.Kind, s.Name(), s.As} }

func warnAboutShares(a *app, shares []bus.AppShareInfo, grants []bus.GrantInfo) {
	isShown := map[string]bool{} // two shares can have the same warning
	for _, s := range shares {
		if len(s.MissingOn) > 0 {
			a.Infof("WARNING: the share %q is missing on %s, and works on the other nodes: %s",
				s.AppShare, strings.Join(s.MissingOn, " and "), applyHint(a))
		}
		for _, warning := range s.Warnings {
			if !isShown[warning] {
				isShown[warning] = true
				a.Infof("WARNING: %s", warning)
			}
		}
		for _, g := range grants {
			if isMuteResponder(g.AccountAccess, s.AppShare) {
				a.Infof("WARNING: %s receives the requests of account %s on %s, and cannot reply: their reply subjects are %s, "+
					"and not inboxes. See unibusctl help sharing", g.Handle, s.To, s.Subject, bus.ShareReplies)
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

// readSharesOf returns the shares from and to the accounts of a user's grants. The shares are only additional information, so a
// failure is just a warning.
func readSharesOf(ctx context.Context, a *app, user string, grants []bus.GrantInfo) (shares []bus.AppShareInfo) {
	if len(grants) == 0 {
		return nil
	}
	var list bus.AppAccountList
	err := a.withBackend(ctx, accountsTimeout, func(ctx context.Context, b backend) (err error) {
		list, err = b.AppAccounts(ctx, bus.AppAccountQuery{User: user})
		return err
	})
	if err != nil {
		a.Infof("WARNING: the shares of the user's accounts are not shown: %v", err)
	}
	return sharesIn(list)
}

// sharesIn returns each share of the accounts once.
func sharesIn(list bus.AppAccountList) (shares []bus.AppShareInfo) {
	for _, account := range list.Accounts {
		for _, s := range account.Shares {
			if !slices.ContainsFunc(shares, func(other bus.AppShareInfo) bool { return other.AppShare == s.AppShare }) {
				shares = append(shares, s)
			}
		}
	}
	return shares
}

// describeConsumerUse says what the two sides need to know of a shared consumer.
func describeConsumerUse(s bus.AppShare) string {
	return fmt.Sprintf("Account %s reaches it with the API prefix %s. For a mirror, it must deliver to %s", s.To, s.APIPrefix(), s.DeliverSubject())
}
