package appwatch

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
)

// Attention returns all that is wrong in the accounts that v allows, the worst first. It has one item for each stream and kind of
// fault, however many consumers have that fault.
func (w *Watcher) Attention(v Visibility) ([]bus.AttentionItem, bus.AppCoverage) {
	f := w.current()
	visible, _ := f.visibleAccounts(v, bus.AppFiguresQuery{}) // only a named account can be unknown
	type fault struct {
		streamKey
		condition bus.AppCondition
	}
	faulty := map[fault][]*consumerRecord{}
	for _, c := range f.consumers {
		if !c.Condition.NeedsAttention() {
			break
		}
		key := fault{c.key().streamKey, c.Condition}
		faulty[key] = append(faulty[key], c)
	}
	var items []bus.AttentionItem
	for _, condition := range conditionOrder {
		for _, s := range f.streams {
			if !visible[s.Account] || !condition.NeedsAttention() {
				continue
			}
			if s.Condition == condition {
				items = append(items, streamItem(s))
			}
			// An unavailable consumer gets no item: the health of the nodes already reports the cause.
			if consumers := faulty[fault{streamKey{s.Account, s.Name}, condition}]; len(consumers) > 0 && condition != bus.AppUnavailable {
				items = append(items, consumersItem(consumers))
			}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(visible)) {
		items = append(items, accountItems(name, f.accounts[name], w.cfg.Reservations(name))...)
	}
	return items, f.coverage(visible)
}

func fullName(account bus.AppAccount, stream string) string { return string(account) + "/" + stream }

func showCommand(account bus.AppAccount, stream string) string {
	return bus.Command("unibusctl stream show %s", fullName(account, stream))
}

func streamItem(s *bus.AppStreamInfo) bus.AttentionItem {
	item := bus.AttentionItem{Account: s.Account, Stream: s.Name, Next: showCommand(s.Account, s.Name), Urgent: true}
	name := "Stream " + bus.ShellQuote(fullName(s.Account, s.Name))
	switch s.Condition {
	case bus.AppFull:
		item.Kind = bus.AttentionStreamFull
		item.What = name + " is full, and refuses new messages."
	case bus.AppNearlyFull:
		item.Kind = bus.AttentionStreamNearlyFull
		item.Urgent = false
		then := "refuses new messages"
		if s.Discard == "old" {
			then = "discards messages that nobody has consumed"
		}
		item.What = fmt.Sprintf("%s is %d%% full. At its limit it %s.", name, s.PercentFull, then)
	default:
		item.Kind = bus.AttentionStreamUnavailable
		item.What = name + " is unavailable: it has no leader."
		if s.Replicas == 1 {
			item.What = fmt.Sprintf("%s is unavailable: its only replica is on %s.", name, strings.Join(s.Nodes, " and "))
		}
	}
	return item
}

// consumersItem describes consumers of one stream that have the same condition. consumers must be sorted with the worst first.
func consumersItem(consumers []*consumerRecord) bus.AttentionItem {
	c := consumers[0]
	item := bus.AttentionItem{Account: c.Account, Stream: c.Stream, Consumer: c.Name, Next: showCommand(c.Account, c.Stream), Urgent: true}
	var fault string
	switch c.Condition {
	case bus.AppLosing:
		item.Kind = bus.AttentionConsumerLosing
		fault = fmt.Sprintf("loses messages: retention has removed at least %d before it read them", c.Lost)
	case bus.AppStalled:
		item.Kind = bus.AttentionConsumerStalled
		fault = fmt.Sprintf("is stalled: %d pending, %d unacknowledged, and no progress for %s", c.Pending, c.Unacked,
			formatMinutes(c.MeasuredAt.Sub(c.StalledSince)))
	default:
		item.Kind = bus.AttentionConsumerBehind
		item.Urgent = false
		fault = fmt.Sprintf("falls behind: its backlog has grown from %d to %d in %s", c.Growth.From, c.backlog(),
			formatMinutes(c.MeasuredAt.Sub(c.Growth.Since)))
	}
	item.What = fmt.Sprintf("Consumer %s of %s %s.", bus.ShellQuote(c.Name), bus.ShellQuote(fullName(c.Account, c.Stream)), fault)
	if len(consumers) > 1 {
		item.What += fmt.Sprintf(" The stream has %d such consumers.", len(consumers))
	}
	return item
}

func formatMinutes(d time.Duration) string {
	if d < 2*time.Hour {
		return fmt.Sprintf("%d min", d/time.Minute)
	}
	return fmt.Sprintf("%d h", d/time.Hour)
}

// accountItems judges an account as the alerts UnibusAppAccountNearLimit and UnibusAppAccountReserved do. r may be nil.
func accountItems(name bus.AppAccount, a *accountFigures, r *bus.AppReservations) (items []bus.AttentionItem) {
	if r == nil {
		r = &bus.AppReservations{}
	}
	for _, resource := range []struct {
		name        string
		used, limit int64
		reservation bus.AppReservation
	}{
		{"disk", a.usage.Disk, a.limits.Disk, r.Disk},
		{"memory", a.usage.Memory, a.limits.Memory, r.Memory},
		{"streams", int64(a.usage.Streams), int64(a.limits.Streams), bus.AppReservation{}},
		{"consumers of one stream", int64(a.usage.Consumers), int64(a.limits.Consumers), bus.AppReservation{}},
		{"connections", int64(a.usage.Connections), int64(a.limits.Connections), bus.AppReservation{}},
	} {
		item := bus.AttentionItem{Account: name, Next: bus.Command("unibusctl account show %s", name)}
		used := percentOf(float64(resource.used), resource.limit)
		reserved := percentOf(float64(resource.reservation.Reserved), resource.limit)
		if used > nearlyFullPercent && !resource.reservation.IsBounded(resource.limit) {
			item.Kind = bus.AttentionAccountNearLimit
			item.What = fmt.Sprintf("Account %s uses %d%% of its limit of %s.", name, int(used), resource.name)
			items = append(items, item)
		}
		if reserved > nearlyFullPercent {
			item.Kind = bus.AttentionAccountReserved
			item.What = fmt.Sprintf("The streams of account %s reserve %d%% of its %s. A new stream that needs more than the rest is refused.",
				name, int(reserved), resource.name)
			items = append(items, item)
		}
	}
	return items
}
