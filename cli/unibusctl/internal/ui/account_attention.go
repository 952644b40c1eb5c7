package ui

import (
	"cmp"
	"context"
	"fmt"
	"net/url"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/term"
)

// attentionLabels has the short label of each kind of item that the nodes report.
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
}

// newAttentionItem returns an item whose sentence is the one that unibusctl status prints.
func newAttentionItem(item bus.AttentionItem) attentionItem {
	page := "accounts/" + string(item.Account)
	switch {
	case item.Kind == bus.AttentionStreamRemoved:
		page = "happened/24///" + string(item.Account) + "/delete"
	case strings.HasPrefix(string(item.Kind), "site_"): // the account's page lists the sites
	case item.User != "":
		page = "people/" + string(item.User)
	case item.Room != "":
		page = "rooms/" + string(item.Room)
	case item.Kind == bus.AttentionExpiring: // an invite
		page = "fleets"
	case item.Stream != "":
		page += "/" + url.PathEscape(item.Stream)
	case item.Account == "":
		page = "happened"
	}
	what := strings.TrimSuffix(term.Printable(item.What), ".")
	label := cmp.Or(attentionLabels[item.Kind], "problem")
	return attentionItem{finding: finding{Label: label, Text: what, IsBad: item.Urgent}, Page: page, User: item.User}
}

// loadAttention returns what the nodes have found in the accounts, or nil if the node is of an earlier release.
func (s *server) loadAttention(ctx context.Context) (*bus.Attention, error) {
	found, err := s.API.Attention(ctx)
	switch {
	case err != nil && bus.CodeOf(err) == bus.NotFound:
		return nil, nil
	case err != nil:
		return nil, err
	}
	return &found, nil
}

// accountsOverview is what the overview says about accounts and their programs.
type accountsOverview struct {
	attention
	Worst *bus.AppStreamList `json:"worst"`
}

func (s *server) loadAccountAttention(ctx context.Context) (any, error) {
	if !s.manager.hasAccounts() { // the user's own access can still expire
		found, err := s.loadAttention(ctx)
		return accountsOverview{attention: accountAttention(nil, found)}, err
	}
	page, found, err := s.loadAccounts(ctx)
	var worst *bus.AppStreamList
	if found != nil {
		worst, found, err = s.loadStreamsAndAttention(ctx, bus.AppFiguresQuery{Limit: overviewStreams}, found)
	}
	return accountsOverview{accountAttention(page.Accounts, found), worst}, err
}

// accountAttention lists what the nodes have found, and the problems of accounts that the nodes do not
// report. found may be nil.
func accountAttention(accounts []accountRow, found *bus.Attention) attention {
	out := attention{Items: []attentionItem{}, IsComplete: true, Unknown: []string{}}
	isReported := map[bus.AppAccount]bool{}
	if found != nil {
		for _, item := range found.Items {
			out.Items = append(out.Items, newAttentionItem(item))
			if item.Kind != bus.AttentionExpiring {
				isReported[item.Account] = true
			}
		}
		out.Omitted = found.Total - len(found.Items)
	}
	for _, a := range accounts {
		isAboutServers := !a.Declared || len(a.MissingOn) > 0
		if isAboutServers || !isReported[a.Name] {
			out.add(a.Finding, "Account "+string(a.Name), "accounts/"+string(a.Name))
		}
	}
	switch {
	case len(accounts) == 0:
	case found == nil:
		out.Unknown = append(out.Unknown, "Not checked: the streams and consumers of accounts, because a node runs an earlier release.")
	default:
		out.Unknown = append(out.Unknown, describeGaps(found.AppCoverage)...)
	}
	return out
}

func describeGaps(coverage bus.AppCoverage) (sentences []string) {
	if len(coverage.Missing) > 0 {
		sentences = append(sentences, fmt.Sprintf("Current account statistics are unavailable from %s.", strings.Join(coverage.Missing, " and ")))
	}
	for _, account := range coverage.Incomplete {
		sentences = append(sentences, fmt.Sprintf("Account %s has too many streams or consumers to monitor them all.", account))
	}
	return sentences
}
