package api

import (
	"context"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/services/membership/internal/accounts/appwatch"
	"unibus.internal/services/membership/internal/api/route"
	"unibus.internal/services/membership/internal/watch/departed"
)

// maxAttentionItems is the largest number of items in one response.
const maxAttentionItems = 100

type appFiguresQuery struct {
	Account bus.AppAccount `query:"app_account" doc:"Only include this application account. By default, all accounts that the caller may see are included."`
	Stream  string         `query:"stream" doc:"Only include this stream. For a key-value bucket, use KV_ followed by its name. If the name contains control characters, write it as a JSON string."`
	Name    string         `query:"name" doc:"Only include items whose name contains this text, ignoring case."`
	Offset  int            `query:"offset" minimum:"0" doc:"The number of items to skip. The sort order changes with the statistics, so pages may overlap."`
	Limit   int            `query:"limit" minimum:"1" maximum:"1000" default:"100" doc:"The maximum number of items to return."`
}

func (q *appFiguresQuery) target(c *caller) target {
	return target{statsForbidden: q.Account != "" && !c.statsVisibility()(q.Account)}
}

func (q *appFiguresQuery) query() bus.AppFiguresQuery {
	return bus.AppFiguresQuery{Account: q.Account, Stream: unquoteName(q.Stream), Name: unquoteName(q.Name), Offset: q.Offset, Limit: q.Limit}
}

// unquoteName undoes the quoting of a name that has control characters. A backslash shows that a name is quoted,
// because nats-server allows none in a name.
func unquoteName(s string) string {
	if name, err := strconv.Unquote(s); err == nil && strings.Contains(s, `\`) {
		return name
	}
	return s
}

// statsVisibility returns a predicate that reports whether the caller may see the names and statistics of an account's
// streams and consumers. A member needs full or read-only access, with which they could ask the servers themselves.
// Admins and auditors need no grant, so the statistics must never reveal the content of a stream.
func (c *caller) statsVisibility() appwatch.Visibility {
	return func(account bus.AppAccount) bool {
		return c.isAdminOrAuditor() || access.Views(c.state, c.key, account)
	}
}

func (a *api) listAppStreams(_ context.Context, c *caller, in *appFiguresQuery) (bus.AppStreamList, error) {
	return a.appStats.Streams(in.query(), c.statsVisibility())
}

func (a *api) listAppConsumers(_ context.Context, c *caller, in *appFiguresQuery) (bus.AppConsumerList, error) {
	return a.appStats.Consumers(in.query(), c.statsVisibility())
}

// listAttention returns the problems in application accounts that the caller may see, urgent ones first, along with
// upcoming expiries and the state of remote sites.
func (a *api) listAttention(ctx context.Context, c *caller, _ *struct{}) (bus.Attention, error) {
	streamItems, coverage := a.appStats.Attention(c.statsVisibility()) // coverage says how recent and complete the statistics are
	expiries, expiryItems := a.listExpiries(c)
	var secretItems []bus.AttentionItem
	if c.isAdminOrAuditor() {
		secretItems = slices.Concat(departed.AttentionItems(c.state), departed.FormerOwnerItems(c.state, "" /* all accounts */))
	} else {
		for _, account := range c.accountsWith(owner) {
			secretItems = append(secretItems, departed.FormerOwnerItems(c.state, account)...)
		}
	}
	attention := newAttention(slices.Concat(streamItems, a.clientAttentionItems(ctx, c), expiryItems, secretItems), coverage)

	attention.Expiries = expiries[:min(len(expiries), maxExpiries)]
	attention.ExpiryTotal = len(expiries)
	attention.Sites = a.appStats.Sites(c.statsVisibility())
	return attention, ctx.Err()
}

// newAttention builds the response from at most maxAttentionItems of items. It puts the urgent items first, and
// otherwise keeps their order.
func newAttention(items []bus.AttentionItem, coverage bus.AppCoverage) bus.Attention {
	urgent := slices.DeleteFunc(slices.Clone(items), func(i bus.AttentionItem) bool { return !i.Urgent })
	routine := slices.DeleteFunc(items, func(i bus.AttentionItem) bool { return i.Urgent })
	all := append(append([]bus.AttentionItem{}, urgent...), routine...)
	return bus.Attention{Items: all[:min(len(all), maxAttentionItems)], Total: len(all), AppCoverage: coverage}
}

// appStatsOperations returns the routes for the statistics of streams and consumers in application accounts.
func appStatsOperations() []operation {
	const visibilityNote = "Admins and auditors see every account, and other users see the accounts in which they have " +
		"unrestricted or read-only permissions. The statistics are cached, and `measured_at` gives their age. They never " +
		"reveal the subjects, keys, headers or payloads of messages."

	// These are the example responses for the OpenAPI document.
	at := time.Date(2027, 1, 31, 12, 0, 0, 0, time.UTC)
	coverage := bus.AppCoverage{MeasuredAt: at, Missing: []string{}, Incomplete: []bus.AppAccount{}}
	orders := bus.AppStreamInfo{
		Account: "shop", Name: "ORDERS", Kind: bus.AppPlainStream, Condition: bus.AppOK, CreatedAt: at.Add(-time.Hour), MeasuredAt: at,
		Retention: "limits", Discard: "old", MaxBytes: 100 << 20, Reserved: 300 << 20,
		Messages: 4096, Bytes: 1 << 20, PercentFull: 1, Subjects: 3, FirstSeq: 1, LastSeq: 4096, LastAt: at,
		Replicas: 3, CurrentReplicas: 3, Nodes: []string{"n1", "n2", "n3"}, Leader: "n2", Consumers: 1, StalledConsumers: 1, MaxPending: 96,
	}
	billing := bus.AppConsumerInfo{
		Account: "shop", Stream: "ORDERS", Name: "billing", Condition: bus.AppStalled, CreatedAt: at.Add(-time.Hour), MeasuredAt: at,
		Durable: true, Leader: "n1", Pending: 96, MaxUnacked: 1000, Deliveries: 4000, StalledSince: at.Add(-5 * time.Minute),
	}
	stalled := bus.AttentionItem{
		Kind: bus.AttentionConsumerStalled, Urgent: true, Account: "shop", Stream: "ORDERS", Consumer: "billing",
		What: "Consumer billing of shop/ORDERS is stalled: 96 pending, 0 unacknowledged, and no progress for 5 min.",
		Next: "unibusctl stream show shop/ORDERS",
	}

	errorStatuses := []int{http.StatusForbidden, http.StatusNotFound}
	return []operation{
		queryOperation(route.Spec{
			ID: "listAppStreams", Method: http.MethodGet, Path: "/v1/app-streams", Tag: "cluster",
			Summary:  "List JetStream streams and buckets in application accounts",
			Detail:   "Returns statistics for each stream, with the most serious problems first. " + visibilityNote,
			Response: bus.AppStreamList{Streams: []bus.AppStreamInfo{orders}, Total: 1, AppCoverage: coverage}, Errors: errorStatuses,
		}, appStatsList, (*api).listAppStreams),
		queryOperation(route.Spec{
			ID: "listAppConsumers", Method: http.MethodGet, Path: "/v1/app-consumers", Tag: "cluster",
			Summary:  "List JetStream consumers in application accounts",
			Detail:   "Returns statistics for each consumer, with the most serious problems first. " + visibilityNote,
			Response: bus.AppConsumerList{Consumers: []bus.AppConsumerInfo{billing}, Total: 1, AppCoverage: coverage}, Errors: errorStatuses,
		}, appStatsList, (*api).listAppConsumers),
		queryOperation(route.Spec{
			ID: "listAttention", Method: http.MethodGet, Path: "/v1/attention", Tag: "cluster",
			Summary: "List application problems, upcoming expiries and remote sites",
			Detail: "Returns stream and consumer problems (most serious first), access and credentials that will expire, " +
				"and the status of leaf nodes. Admins and auditors see all expiries, rejected logins and deleted streams, while other users see their " +
				"own and those of the accounts that they may see. " + visibilityNote,
			Response: bus.Attention{Items: []bus.AttentionItem{stalled}, Total: 1, AppCoverage: coverage},
		}, appStatsList, (*api).listAttention),
	}
}
