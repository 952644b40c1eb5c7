package api

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/services/membership/internal/connevents"
	"unibus.internal/services/membership/internal/streamaudit"
)

// attentionLinkFailing is the kind of an item about a leaf node whose link is closed again and again, or as too slow.
const attentionLinkFailing bus.AttentionKind = "link_failing"

// clientAttentionItems lists the programs that are refused, the slow consumers that were dropped, the links that keep failing, and the
// streams that somebody has asked to remove. It reads only memory. Anybody but an admin or auditor gets only their own refusals and
// disconnects.
func (a *api) clientAttentionItems(_ context.Context, c *caller) (items []bus.AttentionItem) {
	type subject struct {
		nkey string
		kind bus.ConnectionEventKind
	}
	listed := map[subject]bool{}
	for _, t := range a.connEvents.Troubles(c.state) {
		isVisible := c.isAdminOrAuditor() || t.NKey == c.key.NKey()
		if s := (subject{t.NKey, t.Kind}); isVisible && !listed[s] {
			listed[s] = true
			items = append(items, troubleItem(t, c.state.Now))
		}
	}
	if !c.isAdminOrAuditor() {
		return items
	}
	for _, r := range a.streamAudit.RemovedSince(c.state.Now.Add(-connevents.AttentionWindow)) {
		u, _, _ := c.state.Find(r.NKey)
		items = append(items, removalItem(r, u.Handle, c.state.Now))
	}
	return items
}

func troubleItem(t connevents.Trouble, now time.Time) bus.AttentionItem {
	item := bus.AttentionItem{
		Kind: bus.AttentionLoginRefused, Urgent: true, Account: t.Account, User: t.Handle, Next: bus.Command("unibusctl user show %s", t.Handle),
	}
	place := ""
	if t.Account != "" {
		place = " in account " + string(t.Account)
	}
	when := describeAge(now.Sub(t.Last))
	if t.RunCount > 1 {
		when = fmt.Sprintf("%d times, last %s", t.RunCount, when)
	}
	who := string(t.Handle)
	if t.IsLink {
		who = "the link of " + who
	}
	switch {
	case t.Kind == bus.Disconnect && t.IsLink:
		item.Kind = attentionLinkFailing
		item.What = fmt.Sprintf("%s was closed%s %s: %s", who, place, when, t.Summary)
	case t.Kind == bus.Disconnect:
		item.Kind = bus.AttentionSlowConsumer
		item.What = fmt.Sprintf("%s was dropped as a slow consumer%s %s, and lost messages", who, place, when)
	case t.Handle == "":
		item.Urgent = false // anybody can cause such a refusal
		item.What = fmt.Sprintf("a client at %s was refused %s: %s", t.Address, when, t.Summary)
		item.Next = "unibusctl conn problems"
	case t.IsLockedOut && now.Sub(t.Last) >= time.Minute:
		item.What = fmt.Sprintf("%s was refused%s %s, and has not connected since: %s", who, place, when, t.Summary)
	default:
		item.What = fmt.Sprintf("%s was refused%s %s: %s", who, place, when, t.Summary)
	}
	return item
}

func removalItem(r streamaudit.Summary, by bus.Handle, now time.Time) bus.AttentionItem {
	verb := "delete"
	if r.IsPurge {
		verb = "purge"
	}
	item := bus.AttentionItem{
		Kind: bus.AttentionStreamRemoved, Account: r.Account, Stream: r.Stream, User: by,
		What: fmt.Sprintf("%s asked to %s stream %s/%s %s", cmp.Or(string(by), "somebody"), verb, r.Account, r.Stream, describeAge(now.Sub(r.At))),
		Next: bus.Command("unibusctl audit list --account %s --action 'stream.*'", r.Account),
	}
	if r.Others > 0 {
		item.What += fmt.Sprintf("; in the last %d minutes there were requests to delete or purge at least %d streams of this account",
			connevents.AttentionWindow/time.Minute, r.Others+1)
	}
	return item
}

func describeAge(d time.Duration) string {
	if d < time.Minute {
		return fmt.Sprintf("%ds ago", max(0, int(d.Seconds())))
	}
	if d >= 2*time.Hour {
		return fmt.Sprintf("%dh ago", int(d.Hours()))
	}
	return fmt.Sprintf("%dm ago", int(d.Minutes()))
}
