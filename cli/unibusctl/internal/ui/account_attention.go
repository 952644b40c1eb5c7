package ui

import (
	"cmp"
	"context"
	"fmt"
	"net/url"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/internal/wording"
)

// attentionLabels holds a short label for each kind of problem that the nodes report.
var attentionLabels = map[bus.AttentionKind]string{
	bus.AttentionConsumerLosing:    "losing",
	bus.AttentionConsumerStalled:   "stalled",
	bus.AttentionConsumerBehind:    "behind",
	bus.AttentionConsumerRepeating: "repeating",
	bus.AttentionConsumerVanished:  "vanished",
	bus.AttentionStreamLosing:      "losing",
	bus.AttentionStreamUnmatched:   "unmatched",
	bus.AttentionStreamOverloaded:  "overloaded",
	bus.AttentionStreamSilent:      "silent",
	bus.AttentionStreamDiverged:    "diverged",
	bus.AttentionStreamBehind:      "behind",
	"consumer_ahead":               "ahead",
	"stream_restoring":             "restoring",
	bus.AttentionStreamFull:        "stream full",
	bus.AttentionStreamNearlyFull:  "nearly full",
	bus.AttentionStreamUnavailable: "unavailable",
	bus.AttentionAccountNearLimit:  "account limit",
	bus.AttentionAccountReserved:   "reserved",
	bus.AttentionLoginRefused:      "refused",
	bus.AttentionSlowConsumer:      "too slow",
	"site_cloned":                  "site cloned",
	"site_rewound":                 "site rewound",
	"site_stale_mirror":            "stale mirror",
	"site_outdated":                "site outdated",
	"link_failing":                 "link failing",
	bus.AttentionStreamRemoved:     "removed",
	bus.AttentionExpiring:          "expiring",
	bus.AttentionFormerOwner:       "former owner",
	bus.AttentionKnownSecrets:      "secrets",
}

// newAttentionItem converts a problem that the nodes report into its web UI form, with a link to the most relevant
// page that the user may open. The text is the same as in unibusctl status.
func newAttentionItem(item bus.AttentionItem, user standing) attentionItem {
	text := strings.TrimSuffix(wording.Printable(item.What), ".")
	label := cmp.Or(attentionLabels[item.Kind], "problem")
	page := memberPageFor(item, user)
	if user.isInspector {
		page = inspectorPageFor(item)
	}
	return attentionItem{Label: label, Text: text, IsBad: item.Urgent, Page: page, User: item.User}
}

// inspectorPageFor returns the page on which an admin or auditor learns more about a problem.
func inspectorPageFor(item bus.AttentionItem) string {
	switch {
	case item.Kind == bus.AttentionStreamRemoved:
		return "happened/24///" + string(item.Account) + "/delete" // the audit log, filtered to the account's deletions in 24 hours
	case isAboutSite(item), item.Kind == bus.AttentionFormerOwner:
		return accountPageFor(item)
	case item.User != "":
		return "people/" + string(item.User)
	case item.Room != "":
		return "rooms/" + string(item.Room)
	case item.Kind == bus.AttentionExpiring: // an expiry without a user or room is that of an invite; this page lists invites
		return "fleets"
	case item.Account == "":
		return "happened" // the audit log
	}
	return accountPageFor(item)
}

// memberPageFor returns the page on which a member learns more about a problem. user is their standing in its account.
func memberPageFor(item bus.AttentionItem, user standing) string {
	account := "accounts/" + string(item.Account)
	switch {
	case item.Room != "":
		return "rooms/" + string(item.Room)
	case item.Account == "", item.User != "" && !user.isViewer:
		return "people" // their own page
	case item.Kind == bus.AttentionStreamRemoved && user.isOwner:
		return account + "//audit"
	case item.Kind == bus.AttentionStreamRemoved:
		return account
	case item.Kind == bus.AttentionExpiring && item.User != "": // this tab also shows when a grant ends its tokens
		return account + "//tokens"
	case item.Kind == bus.AttentionExpiring: // an invite
		return account + "//access"
	case item.User != "" && !isAboutSite(item) && item.Kind != bus.AttentionFormerOwner:
		return account + "//problems"
	}
	return accountPageFor(item)
}

// accountPageFor returns the page of the problem's consumer, stream or account.
func accountPageFor(item bus.AttentionItem) string {
	page := "accounts/" + string(item.Account)
	switch {
	case isAboutSite(item): // this tab lists the sites
		return page + "//connections"
	case item.Kind == bus.AttentionFormerOwner:
		return page + "//tokens"
	case item.Stream == "":
		return page
	case item.Consumer == "" || item.Kind == bus.AttentionConsumerVanished:
		return page + "/" + url.PathEscape(item.Stream)
	}
	return page + "/" + url.PathEscape(item.Stream) + "/consumers/" + url.PathEscape(item.Consumer)
}

func isAboutSite(item bus.AttentionItem) bool { return strings.HasPrefix(string(item.Kind), "site_") }

// loadAttention returns the problems that the nodes have found in application accounts.
func (s *server) loadAttention(ctx context.Context) (*bus.Attention, error) {
	problems, err := s.API.Attention(ctx)
	if err != nil {
		return nil, err
	}
	return &problems, nil
}

// accountsOverview is the overview page's section about application accounts.
type accountsOverview struct {
	attention
	Worst *bus.AppStreamList `json:"worst"`
}

// loadAccountAttention loads the overview page's section about application accounts: the problems that need attention,
// and the streams in the worst condition. On error, it also returns whatever it could load.
func (s *server) loadAccountAttention(ctx context.Context) (any, error) {
	// The user can't see any accounts, but there may still be a problem to show: their own access can be about to
	// expire.
	if !s.manager.hasAccounts() {
		problems, err := s.loadAttention(ctx)
		return accountsOverview{attention: accountAttention(nil, problems, s.manager.standingIn)}, err
	}

	// problems is nil if loading failed. The streams are skipped then, and err is returned as it is.
	page, problems, err := s.loadAccounts(ctx)
	var worst *bus.AppStreamList
	if problems != nil {
		// The streams and the problems must come from the same revision of the statistics. The call reuses the problems
		// that we pass in if their revision matches, and otherwise returns fresh ones.
		worst, problems, err = s.loadStreamsAndAttention(ctx, bus.AppFiguresQuery{Limit: overviewStreams}, problems)
	}
	return accountsOverview{accountAttention(page.Accounts, problems, s.manager.standingIn), worst}, err
}

// accountAttention builds the web UI's list of problems with application accounts. It combines the problems that the
// nodes have reported with each account's own Finding, and lists what couldn't be checked. reported is nil if the
// problems couldn't be loaded.
func accountAttention(accounts []accountRow, reported *bus.Attention, standingIn func(bus.AppAccount) standing) attention {
	out := attention{Items: []attentionItem{}, IsComplete: true, Unknown: []string{}}
	hasReportedProblem := map[bus.AppAccount]bool{}
	if reported != nil {
		for _, item := range reported.Items {
			out.Items = append(out.Items, newAttentionItem(item, standingIn(item.Account)))
			if item.Kind != bus.AttentionExpiring {
				hasReportedProblem[item.Account] = true
			}
		}
		out.Omitted = reported.Total - len(reported.Items)
	}

	// Add an account's own finding, unless the nodes have reported a problem for the account, which may be the same
	// one. They never report that an account is missing from a node's configuration, so always add that.
	for _, a := range accounts {
		isConfigProblem := !a.Declared || len(a.MissingOn) > 0
		if isConfigProblem || !hasReportedProblem[a.Name] {
			out.add(a.Finding, "Account "+string(a.Name), "accounts/"+string(a.Name))
		}
	}

	switch {
	case len(accounts) == 0: // nothing to check
	case reported == nil:
		out.Unknown = append(out.Unknown, "Not checked: the streams and consumers of accounts, because their statistics couldn't be loaded.")
	default:
		out.Unknown = append(out.Unknown, describeGaps(reported.AppCoverage)...)
	}
	return out
}

// describeGaps returns a sentence for each reason why the account statistics are incomplete.
func describeGaps(coverage bus.AppCoverage) (sentences []string) {
	if len(coverage.Missing) > 0 {
		sentences = append(sentences, fmt.Sprintf("Current account statistics are unavailable from %s.", strings.Join(coverage.Missing, " and ")))
	}
	for _, account := range coverage.Incomplete {
		sentences = append(sentences, fmt.Sprintf("Account %s has too many streams or consumers to monitor them all.", account))
	}
	return sentences
}
