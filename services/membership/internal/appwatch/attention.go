package appwatch

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/applimit"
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
	for _, s := range f.sites {
		if visible[s.Account] {
			items = append(items, s.items...)
		}
	}
	for _, condition := range conditionOrder {
		for _, s := range f.streams {
			if !visible[s.Account] || !condition.NeedsAttention() {
				continue
			}
			if isExpected := condition == bus.AppSilent && isOnlyAwaitingSites(s); slices.Contains(s.Faults, condition) && !isExpected {
				items = append(items, streamItem(s, condition))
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
	return items, f.coverage(v, visible)
}

func fullName(account bus.AppAccount, stream string) string { return string(account) + "/" + stream }

func showCommand(account bus.AppAccount, stream string) string {
	return bus.Command("unibusctl stream show %s", fullName(account, stream))
}

func streamItem(s *bus.AppStreamInfo, fault bus.AppCondition) bus.AttentionItem {
	item := bus.AttentionItem{Account: s.Account, Stream: s.Name, Next: showCommand(s.Account, s.Name), Urgent: true}
	name := "Stream " + bus.ShellQuote(fullName(s.Account, s.Name))
	switch fault {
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
		item.Urgent = s.Retention == "interest" || s.Vanished[0].Skipped
		item.What = describeVanished(s)
	case bus.AppSilent:
		o := originWith(s, fault)
		item.Kind = bus.AttentionStreamSilent
		item.What = fmt.Sprintf("%s has heard nothing from its origin %s for %s.", name, describeOrigin(o),
			formatMinutes(s.MeasuredAt.Sub(o.SilentSince)))
	case bus.AppDiverged:
		item.Kind = bus.AttentionStreamDiverged
		item.What = fmt.Sprintf("%s is no true mirror: its origin %s was created again, and it skips the sequence numbers that it had.",
			name, bus.ShellQuote(originWith(s, fault).Name))
	case bus.AppBehind:
		o := originWith(s, fault)
		item.Kind = bus.AttentionStreamBehind
		item.Urgent = false
		item.What = fmt.Sprintf("%s falls behind its origin %s: %d messages are still to be copied.", name, describeOrigin(o), o.Lag)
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
		if s.Kind == bus.AppObjectStore {
			item.What = fmt.Sprintf("%s is %d%% full, and refuses each object that is larger than the rest.", name, s.PercentFull)
		}
	default:
		item.Kind = bus.AttentionStreamUnavailable
		item.What = name + " is unavailable: it has no leader."
		if s.Replicas == 1 {
			item.What = fmt.Sprintf("%s is unavailable: its only replica is on %s.", name, strings.Join(s.Nodes, " and "))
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

// originWith returns the first origin of s that has the condition. Silence doesn't count if the origin's site is away.
func originWith(s *bus.AppStreamInfo, condition bus.AppCondition) bus.AppOrigin {
	for _, o := range s.Origins {
		if isExpected := o.SiteAway && condition == bus.AppSilent; o.Condition == condition && !isExpected {
			return o
		}
	}
	return bus.AppOrigin{}
}

func describeVanished(s *bus.AppStreamInfo) string {
	v := s.Vanished[0]
	text := fmt.Sprintf("Consumer %s of %s vanished %s ago, with a backlog of %d", bus.ShellQuote(v.Name),
		bus.ShellQuote(fullName(s.Account, s.Name)), formatMinutes(max(time.Minute, s.MeasuredAt.Sub(v.LastSeenAt))), v.Backlog)
	switch {
	case s.Retention == "interest":
		text += ", which the stream does not keep for it"
	case v.Skipped:
		text += ". It was created again, and skips messages of that backlog"
	}
	if len(s.Vanished) > 1 {
		text += ". Others have vanished too"
	}
	return text + "."
}

func describeLosses(c *consumerRecord) string {
	var ways []string
	if c.GivenUp > 0 {
		ways = append(ways, fmt.Sprintf("it has given up at least %d at its max_deliver", c.GivenUp))
	}
	if c.Expired > 0 {
		ways = append(ways, fmt.Sprintf("retention has removed at least %d before it acknowledged them", c.Expired))
	}
	if unread := excess(c.Lost, c.GivenUp+c.Expired); unread > 0 {
		ways = append(ways, fmt.Sprintf("retention has removed at least %d before it read them", unread))
	}
	return strings.Join(ways, "; ")
}

// consumersItem describes consumers of one stream that have the same condition. consumers must be sorted with the worst first.
func consumersItem(consumers []*consumerRecord) bus.AttentionItem {
	c := consumers[0]
	item := bus.AttentionItem{Account: c.Account, Stream: c.Stream, Consumer: c.Name, Next: showCommand(c.Account, c.Stream), Urgent: true}
	var fault string
	switch c.Condition {
	case bus.AppLosing:
		item.Kind = bus.AttentionConsumerLosing
		fault = "loses messages: " + describeLosses(c)
	case bus.AppStalled:
		item.Kind = bus.AttentionConsumerStalled
		fault = fmt.Sprintf("is stalled: %d pending, %d unacknowledged, and no progress for %s", c.Pending, c.Unacked,
			formatMinutes(c.MeasuredAt.Sub(c.StalledSince)))
	case appAhead:
		item.Kind = attentionConsumerAhead
		fault = fmt.Sprintf("is ahead of its stream, and will miss all new messages up to sequence %d", c.Position)
	case bus.AppRepeating:
		item.Kind = bus.AttentionConsumerRepeating
		item.Urgent = false
		fault = "repeats its work"
		if r := c.Repeats; r != nil { // a node of an earlier release passes on only the condition
			fault += fmt.Sprintf(": %d deliveries of at most %d messages", r.Deliveries, r.Messages)
		}
	default:
		item.Kind = bus.AttentionConsumerBehind
		item.Urgent = false
		from, since := c.Growth.beginning()
		fault = fmt.Sprintf("falls behind: its pending messages have grown from %d to %d in %s", from, c.Pending,
			formatMinutes(c.MeasuredAt.Sub(since)))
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
	for _, limit := range applimit.Of(a.limits) {
		allowed := limit.Get(a.limits)
		reservation, _ := limit.Reservation(r)
		item := bus.AttentionItem{Account: name, Next: bus.Command("unibusctl account show %s", name)}
		used := percentOf(float64(limit.Get(a.usage)), allowed)
		reserved := percentOf(float64(reservation.Reserved), allowed)
		if used > nearlyFullPercent && !reservation.IsBounded(allowed) {
			item.Kind = bus.AttentionAccountNearLimit
			item.What = fmt.Sprintf("Account %s uses %d%% of its limit of %s.", name, int(used), limit.Label())
			items = append(items, item)
		}
		if reserved > nearlyFullPercent {
			item.Kind = bus.AttentionAccountReserved
			item.What = fmt.Sprintf("The streams of account %s reserve %d%% of its %s. A new stream that needs more than the rest is refused.",
				name, int(reserved), limit.Label())
			items = append(items, item)
		}
	}
	return items
}
