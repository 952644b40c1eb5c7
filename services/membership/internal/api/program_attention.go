package api

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/services/membership/internal/accounts/connevents"
	"unibus.internal/services/membership/internal/accounts/streamaudit"
)

// attentionLinkFailing is the kind of attention item for a leaf node whose link is closed repeatedly, or for being too
// slow.
const attentionLinkFailing bus.AttentionKind = "link_failing"

// clientAttentionItems lists the problems with NATS clients: rejected logins, dropped slow consumers, leaf node links
// that keep failing, and recent requests to delete or purge streams. It reads only memory. Callers other than admins
// and auditors get only their own problems, and those of the accounts that they view.
func (a *api) clientAttentionItems(_ context.Context, c *caller) (items []bus.AttentionItem) {
	// List only the newest problem of each kind for each user and account.
	type problemKey struct {
		nkey    string
		account bus.AppAccount
		kind    bus.ConnectionEventKind
	}
	listed := map[problemKey]bool{}
	for _, trouble := range a.connEvents.Troubles(c.state, c.connectionScope()) {
		key := problemKey{trouble.NKey, trouble.Account, trouble.Kind}
		if listed[key] {
			continue
		}
		listed[key] = true
		item := connectionProblemItem(trouble, c.state.Now)
		item.Next = c.nextStepFor(item.Next, item.User, item.Account)
		items = append(items, item)
	}

	isVisible := c.statsVisibility()
	for _, removal := range a.streamAudit.RemovedSince(c.state.Now.Add(-connevents.AttentionWindow)) {
		if !isVisible(removal.Account) {
			continue
		}
		u, _, _ := c.state.Find(removal.NKey)
		item := streamRemovalItem(removal, u.Handle, c.state.Now)
		if !c.isAdminOrAuditor() && c.standingIn(removal.Account) < owner { // they may not read the audit log
			item.Next = bus.Command("unibusctl stream list --account %s", removal.Account)
		}
		items = append(items, item)
	}
	return items
}

// connectionProblemItem describes a rejected login, a dropped slow consumer or a failing leaf node link as an attention
// item, with a command to investigate it.
func connectionProblemItem(t connevents.Trouble, now time.Time) bus.AttentionItem {
	item := bus.AttentionItem{
		Kind: bus.AttentionLoginRefused, Urgent: true, Account: t.Account, User: t.Handle, Next: bus.Command("unibusctl user show %s", t.Handle),
	}

	inAccount := ""
	if t.Account != "" {
		inAccount = " in account " + string(t.Account)
	}
	when := describeAge(now.Sub(t.Last))
	if t.RunCount > 1 { // it has happened repeatedly
		when = fmt.Sprintf("%d times, last %s", t.RunCount, when)
	}
	who := string(t.Handle)
	if t.IsLink {
		who = "the link of " + who
	}

	switch {
	case t.Kind == bus.Disconnect && t.IsLink:
		item.Kind = attentionLinkFailing
		item.What = fmt.Sprintf("%s was closed%s %s: %s", who, inAccount, when, t.Summary)
	case t.Kind == bus.Disconnect:
		item.Kind = bus.AttentionSlowConsumer
		item.What = fmt.Sprintf("%s was dropped as a slow consumer%s %s, and lost messages", who, inAccount, when)
	case t.Handle == "": // not a known user
		item.Urgent = false // anybody can cause such a rejection
		item.What = fmt.Sprintf("a client at %s was refused %s: %s", t.Address, when, t.Summary)
		item.Next = "unibusctl conn problems"
	case t.IsLockedOut && now.Sub(t.Last) >= time.Minute:
		item.What = fmt.Sprintf("%s was refused%s %s, and has not connected since: %s", who, inAccount, when, t.Summary)
	default:
		item.What = fmt.Sprintf("%s was refused%s %s: %s", who, inAccount, when, t.Summary)
	}
	return item
}

// streamRemovalItem describes a request to delete or purge a stream as an attention item. requester is "" if unknown.
func streamRemovalItem(r streamaudit.Summary, requester bus.Handle, now time.Time) bus.AttentionItem {
	verb := "delete"
	if r.IsPurge {
		verb = "purge"
	}

	item := bus.AttentionItem{
		Kind: bus.AttentionStreamRemoved, Account: r.Account, Stream: r.Stream, User: requester,
		What: fmt.Sprintf("%s asked to %s stream %s/%s %s", cmp.Or(string(requester), "somebody"), verb, r.Account, r.Stream, describeAge(now.Sub(r.At))),
		Next: bus.Command("unibusctl audit list --account %s --action 'stream.*'", r.Account),
	}
	if r.Others > 0 {
		item.What += fmt.Sprintf("; in the last %d minutes there were requests to delete or purge at least %d streams of this account",
			connevents.AttentionWindow/time.Minute, r.Others+1)
	}
	return item
}

// describeAge formats d as a short age, such as "5m ago".
func describeAge(d time.Duration) string {
	if d < time.Minute {
		return fmt.Sprintf("%ds ago", max(0, int(d.Seconds())))
	}
	if d >= 2*time.Hour {
		return fmt.Sprintf("%dh ago", int(d.Hours()))
	}
	return fmt.Sprintf("%dm ago", int(d.Minutes()))
}
