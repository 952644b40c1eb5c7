package appwatch

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/account/applimit"
	"unibus.internal/internal/wording"
)

// Attention lists the problems in the application accounts that the caller may see. It also returns how complete the
// statistics behind them are. The list is ordered:
//  1. problems of remote sites (leaf nodes)
//  2. problems of streams and consumers, the worst condition first
//  3. problems with account limits
func (w *Watcher) Attention(visibility Visibility) ([]bus.AttentionItem, bus.AppCoverage) {
	stats := w.currentStats()
	visible, _ := stats.visibleAccounts(visibility, bus.AppFiguresQuery{}) // fails only if the query names an account

	var items []bus.AttentionItem
	for _, s := range stats.sites {
		if visible[s.Account] {
			items = append(items, s.items...)
		}
	}

	items = append(items, stats.streamAndConsumerItems(visible)...)
	for _, name := range slices.Sorted(maps.Keys(visible)) {
		items = append(items, accountItems(name, stats.accounts[name], w.cfg.Reservations(name))...)
	}
	return items, stats.coverage(visibility, visible)
}

// streamAndConsumerItems lists the problems of the streams and consumers in the visible accounts, the worst first.
func (m *mergedStats) streamAndConsumerItems(visible map[bus.AppAccount]bool) (items []bus.AttentionItem) {
	// Consumers of one stream that have the same problem will share one item, so group them.
	type problemKey struct {
		streamKey
		condition bus.AppCondition
	}
	consumersByProblem := map[problemKey][]*consumerRecord{}
	for _, c := range m.consumers {
		if !c.Condition.NeedsAttention() {
			break // the list is sorted worst first, so the rest are healthy
		}
		key := problemKey{c.key().streamKey, c.Condition}
		consumersByProblem[key] = append(consumersByProblem[key], c)
	}

	// conditionOrder runs from worst to best, so making it the outer loop sorts the items.
	for _, condition := range conditionOrder {
		for _, s := range m.streams {
			if !visible[s.Account] || !condition.NeedsAttention() {
				continue
			}

			// Add an item if the stream has this condition. One case is left out: a stream that hears nothing from its
			// sources ("silent") only because remote sites are disconnected. The sites' own status shows that.
			isShownBySite := condition == bus.AppSilent && isSilentOnlyForAwaySites(s)
			if slices.Contains(s.Faults, condition) && !isShownBySite {
				items = append(items, streamItem(s, condition))
			}

			// Add an item if some of its consumers have this condition. Unavailable consumers are left out, because the
			// node health checks already report the cause.
			consumers := consumersByProblem[problemKey{streamKey{s.Account, s.Name}, condition}]
			if len(consumers) > 0 && condition != bus.AppUnavailable {
				items = append(items, consumersItem(consumers))
			}
		}
	}
	return items
}

func fullName(account bus.AppAccount, stream string) string { return string(account) + "/" + stream }

func showCommand(account bus.AppAccount, stream string) string {
	return bus.Command("unibusctl stream show %s", fullName(account, stream))
}

// streamItem returns the attention item that describes one problem of stream s to the operator.
func streamItem(s *bus.AppStreamInfo, problem bus.AppCondition) bus.AttentionItem {
	item := bus.AttentionItem{Account: s.Account, Stream: s.Name, Next: showCommand(s.Account, s.Name), Urgent: true}
	name := "Stream " + bus.ShellQuote(fullName(s.Account, s.Name))

	switch problem {
	case bus.AppLosing:
		item.Kind = bus.AttentionStreamLosing
		item.What = fmt.Sprintf("%s loses jobs that no consumer matches: retention has removed at least %d.", name, s.Lost)
	case bus.AppOverloaded:
		item.Kind = bus.AttentionStreamOverloaded
		item.Urgent = hasDropped(s)
		item.What = name + " " + describeOverload(s)
	case appRestoring:
		item.Kind = attentionStreamRestoring
		item.What = name + " may take no messages, because a restore has not finished it."
	case bus.AppUnmatched:
		item.Kind = bus.AttentionStreamUnmatched
		item.What = fmt.Sprintf("%s has jobs that no consumer matches: at least %d.", name, s.Unmatched)
	case bus.AppConsumerVanished:
		item.Kind = bus.AttentionConsumerVanished
		item.Consumer = s.Vanished[0].Name
		item.Urgent = s.Retention == "interest" || s.Vanished[0].Skipped // urgent if the backlog is lost
		item.What = describeVanished(s)
	case bus.AppSilent:
		origin := findOrigin(s, problem)
		item.Kind = bus.AttentionStreamSilent
		item.What = fmt.Sprintf("%s has heard nothing from its origin %s for %s.", name, describeOrigin(origin),
			formatMinutes(s.MeasuredAt.Sub(origin.SilentSince)))
	case bus.AppDiverged:
		item.Kind = bus.AttentionStreamDiverged
		item.What = fmt.Sprintf("%s is no true mirror: its origin %s was created again, and it skips the sequence numbers that it had.",
			name, bus.ShellQuote(findOrigin(s, problem).Name))
	case bus.AppBehind:
		origin := findOrigin(s, problem)
		item.Kind = bus.AttentionStreamBehind
		item.Urgent = false
		item.What = fmt.Sprintf("%s falls behind its origin %s: %d messages are still to be copied.", name, describeOrigin(origin), origin.Lag)
	case bus.AppFull:
		item.Kind = bus.AttentionStreamFull
		item.What = name + " is full, and refuses new messages."
	case bus.AppNearlyFull:
		item.Kind = bus.AttentionStreamNearlyFull
		item.Urgent = false
		consequence := "refuses new messages"
		if s.Discard == "old" {
			consequence = "discards messages that nobody has consumed"
		}
		item.What = fmt.Sprintf("%s is %d%% full. At its limit it %s.", name, s.PercentFull, consequence)
		if s.Kind == bus.AppObjectStore {
			item.What = fmt.Sprintf("%s is %d%% full, and refuses each object that is larger than the rest.", name, s.PercentFull)
		}
	default: // bus.AppUnavailable
		item.Kind = bus.AttentionStreamUnavailable
		switch {
		case s.WriteError != "":
			item.What = fmt.Sprintf("%s is unavailable: nats-server has stopped it after a %s.", name, s.WriteError)
		case s.Replicas == 1:
			item.What = fmt.Sprintf("%s is unavailable: its only replica is on %s.", name, strings.Join(s.Nodes, " and "))
		default:
			item.What = name + " is unavailable: it has no leader."
		}
	}
	return item
}

func describeOrigin(o bus.AppOrigin) string {
	if o.Site != "" {
		return fmt.Sprintf("%s at site %s", bus.ShellQuote(o.Name), o.Site)
	}
	return bus.ShellQuote(o.Name)
}

// findOrigin returns the first stream that s mirrors or sources that has the given condition, or the zero value. A
// silent origin doesn't count if it is at a disconnected site.
func findOrigin(s *bus.AppStreamInfo, condition bus.AppCondition) bus.AppOrigin {
	for _, o := range s.Origins {
		if isExpected := o.SiteAway && condition == bus.AppSilent; o.Condition == condition && !isExpected {
			return o
		}
	}
	return bus.AppOrigin{}
}

// describeVanished returns a message about the durable consumer of s that most recently disappeared while it had a
// backlog. s.Vanished must not be empty.
func describeVanished(s *bus.AppStreamInfo) string {
	consumer := s.Vanished[0]
	text := fmt.Sprintf("Consumer %s of %s vanished %s ago, with a backlog of %d", bus.ShellQuote(consumer.Name),
		bus.ShellQuote(fullName(s.Account, s.Name)), formatMinutes(max(time.Minute, s.MeasuredAt.Sub(consumer.LastSeenAt))), consumer.Backlog)

	switch {
	case s.Retention == "interest":
		text += ", which the stream does not keep for it"
	case consumer.Skipped:
		text += ". It was created again, and skips messages of that backlog"
	}
	if len(s.Vanished) > 1 {
		text += ". Others have vanished too"
	}
	return text + "."
}

// describeLosses lists the ways in which a consumer has lost messages, with a count for each.
func describeLosses(c *consumerRecord) string {
	var causes []string
	if c.GivenUp > 0 {
		causes = append(causes, fmt.Sprintf("it has given up at least %d at its max_deliver", c.GivenUp))
	}
	if c.Expired > 0 {
		causes = append(causes, fmt.Sprintf("retention has removed at least %d before it acknowledged them", c.Expired))
	}

	// c.Lost is the total, so the remainder was removed before delivery.
	if unread := subOrZero(c.Lost, c.GivenUp+c.Expired); unread > 0 {
		causes = append(causes, fmt.Sprintf("retention has removed at least %d before it read them", unread))
	}
	return strings.Join(causes, "; ")
}

// consumersItem returns one attention item for consumers of the same stream that have the same condition. It describes
// the first consumer and counts the rest, so consumers must be sorted worst first.
func consumersItem(consumers []*consumerRecord) bus.AttentionItem {
	c := consumers[0]
	item := bus.AttentionItem{Account: c.Account, Stream: c.Stream, Consumer: c.Name, Next: showCommand(c.Account, c.Stream), Urgent: true}

	var problem string
	switch c.Condition {
	case bus.AppLosing:
		item.Kind = bus.AttentionConsumerLosing
		problem = "loses messages: " + describeLosses(c)
	case bus.AppStalled:
		item.Kind = bus.AttentionConsumerStalled
		problem = fmt.Sprintf("is stalled: %d pending, %d unacknowledged, and no progress for %s", c.Pending, c.Unacked,
			formatMinutes(c.MeasuredAt.Sub(c.StalledSince)))
	case appAhead:
		item.Kind = attentionConsumerAhead
		problem = fmt.Sprintf("is ahead of its stream, and will miss all new messages up to sequence %d", c.Position)
	case bus.AppRepeating:
		item.Kind = bus.AttentionConsumerRepeating
		item.Urgent = false
		problem = "repeats its work"
		if r := c.Repeats; r != nil {
			problem += fmt.Sprintf(": %d deliveries of at most %s", r.Deliveries, wording.Pluralize(r.Messages, "message"))
		}
	default: // bus.AppBehind
		item.Kind = bus.AttentionConsumerBehind
		item.Urgent = false
		initialPending, since := c.Growth.beginning()
		problem = fmt.Sprintf("falls behind: its pending messages have grown from %d to %d in %s", initialPending, c.Pending,
			formatMinutes(c.MeasuredAt.Sub(since)))
	}

	item.What = fmt.Sprintf("Consumer %s of %s %s.", bus.ShellQuote(c.Name), bus.ShellQuote(fullName(c.Account, c.Stream)), problem)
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

// accountItems returns an attention item for each limit that an account has nearly used up or nearly reserved. It
// applies the same rules as the alerts UnibusAppAccountNearLimit and UnibusAppAccountReserved. reservations may be nil.
func accountItems(name bus.AppAccount, account *accountStats, reservations *bus.AppReservations) (items []bus.AttentionItem) {
	for _, limit := range applimit.Of(account.limits) {
		allowed := limit.Get(account.limits)
		reservation, _ := limit.Reservation(reservations)
		item := bus.AttentionItem{Account: name, Next: bus.Command("unibusctl account show %s", name)}
		usedPercent := percentOf(float64(limit.Get(account.usage)), allowed)
		reservedPercent := percentOf(float64(reservation.Reserved), allowed)

		// High usage is harmless if max_bytes keeps the streams below the limit.
		if usedPercent > nearlyFullPercent && !reservation.IsBounded(allowed) {
			item.Kind = bus.AttentionAccountNearLimit
			item.What = fmt.Sprintf("Account %s uses %d%% of its limit of %s.", name, int(usedPercent), limit.Label())
			items = append(items, item)
		}
		if reservedPercent > nearlyFullPercent {
			item.Kind = bus.AttentionAccountReserved
			item.What = fmt.Sprintf("The streams of account %s reserve %d%% of its %s. A new stream that needs more than the rest is refused.",
				name, int(reservedPercent), limit.Label())
			items = append(items, item)
		}
	}
	return items
}
