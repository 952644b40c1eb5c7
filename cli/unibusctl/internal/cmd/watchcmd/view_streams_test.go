package watchcmd

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdtest"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
)

// streamScreens returns the screens about the streams and consumers of accounts. One name tries to clear the terminal.
func streamScreens() map[string]func(a *cmdutil.App) error {
	orders := bus.AppStreamInfo{
		Account: "shop", Name: "ORDERS", Condition: bus.AppFull, Faults: []bus.AppCondition{bus.AppFull},
		Retention: "limits", Discard: "new", MaxBytes: 10 << 20, Reserved: 30 << 20,
		Messages: 6046, Bytes: 10 << 20, PercentFull: 99, Subjects: 3, LastAt: *cmdtest.Time(-time.Minute),
		Replicas: 3, CurrentReplicas: 3, Nodes: []string{"n1", "n2", "n3"}, Leader: "n2", Consumers: 2, StalledConsumers: 1,
	}
	odd := bus.AppStreamInfo{
		Account: "shop", Name: "A\x1b[2J;rm", Condition: bus.AppUnavailable, Faults: []bus.AppCondition{bus.AppUnavailable},
		Replicas: 1, Nodes: []string{"n3"},
	}
	consumers := bus.AppConsumerList{Total: 2, Consumers: []bus.AppConsumerInfo{
		{Account: "shop", Stream: "ORDERS", Name: "billing", Condition: bus.AppStalled, Pending: 6046},
		{Account: "shop", Stream: "ORDERS", Name: "mail", Condition: bus.AppIdle, Deliveries: 6046, LastDeliveryAt: *cmdtest.Time(-time.Minute)},
	}}
	return map[string]func(a *cmdutil.App) error{
		"stream list": func(a *cmdutil.App) error {
			return printAppStreams(a, bus.AppStreamList{Streams: []bus.AppStreamInfo{orders}, Total: 101})
		},
		"stream list, a dead node": func(a *cmdutil.App) error {
			return printAppStreams(a, bus.AppStreamList{Streams: []bus.AppStreamInfo{odd}, Total: 1, Missing: []string{"n3"}})
		},
		"stream show": func(a *cmdutil.App) error {
			return printAppStream(a, streamDetail{orders, consumers}, granted(bus.AccountRights{Mode: bus.AccountFull}))
		},
		"consumer list of accounts": func(a *cmdutil.App) error { return printAppConsumers(a, consumers) },
		"status, needs attention": func(a *cmdutil.App) error {
			health, clusterReport := cmdtest.Cluster(0)
			const next = "unibusctl stream show shop/ORDERS"
			return showClusterStatus(a, health, clusterReport, nil, &bus.Attention{Total: 3, Items: []bus.AttentionItem{
				{What: "Stream shop/ORDERS is full, and refuses new messages.", Next: next},
				{What: "Consumer billing of shop/ORDERS is stalled: 6046 pending, 0 unacknowledged, and no progress for 12 min.", Next: next},
				{What: "Account ci uses 90% of its limit of connections.", Next: "unibusctl account show ci"},
			}})
		},
	}
}

func TestNearestLimitFlag(t *testing.T) {
	for _, tt := range []struct {
		maxMessages, maxBytes int64
		want                  bus.ShellLiteral
	}{
		{50, 0, "--max-msgs=N"}, {50, 9000, "--max-msgs=N"}, {0, 1000, "--max-bytes=SIZE"}, {900, 1000, "--max-bytes=SIZE"},
	} {
		s := bus.AppStreamInfo{Messages: 50, Bytes: 990, MaxMessages: tt.maxMessages, MaxBytes: tt.maxBytes}
		if got := nearestLimitFlag(s); got != tt.want {
			t.Errorf("%+v: got %s", tt, got)
		}
	}
}

func TestFetchPages(t *testing.T) {
	for _, tt := range []struct{ total, limit, want, requests int }{
		{0, 100, 0, 1}, {250, 100, 100, 1}, {2500, 0, 2500, 3}, {2500, 1500, 1500, 2}, {1000, 0, 1000, 2}, {2500, 1000, 1000, 1},
	} {
		requests := 0
		got, err := fetchPages(bus.AppFiguresQuery{Limit: tt.limit}, func(n int) string { return fmt.Sprint(n) }, func(q bus.AppFiguresQuery) (page []int, _ error) {
			requests++
			for n := q.Offset; n < min(tt.total, q.Offset+q.Limit); n++ {
				page = append(page, n)
			}
			return page, nil
		})
		if err != nil || len(got) != tt.want || requests != tt.requests || !slices.IsSorted(got) {
			t.Errorf("%+v: %d entries in %d requests: %v", tt, len(got), requests, err)
		}
	}
}

// granted returns a member with these permissions in account shop.
func granted(rights bus.AccountRights) bus.UserDetail {
	return bus.UserDetail{Grants: []bus.GrantInfo{{Account: "shop", AccountRights: rights}}}
}

func TestStreamShowSuggestsOnlyAllowedCommands(t *testing.T) {
	full := bus.AppStreamInfo{Account: "shop", Name: "ORDERS", Retention: "limits", Faults: []bus.AppCondition{bus.AppFull}}
	readOnly := bus.AccountRights{Mode: bus.AccountPatterns, Presets: []bus.Preset{bus.ReadAllStreams}}
	for name, tt := range map[string]struct {
		me   bus.UserDetail
		want []string
	}{
		"full access": {granted(bus.AccountRights{Mode: bus.AccountFull}), []string{"stream view", "stream edit"}},
		"read-only":   {granted(readOnly), []string{"stream get"}},
		"auditor":     {bus.UserDetail{Role: bus.Auditor}, nil},
		"admin":       {bus.UserDetail{Role: bus.Admin}, []string{"account grant", "stream view", "stream edit"}},
	} {
		advice := strings.Join(natsCommandAdvice(full, tt.me), "\n")
		for _, command := range []string{"account grant", "stream view", "stream get", "stream edit"} {
			if strings.Contains(advice, command) != slices.Contains(tt.want, command) {
				t.Errorf("%s: want only %q, got:\n%s", name, tt.want, advice)
			}
		}
	}
}
