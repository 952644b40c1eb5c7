package access

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/admin"
	"unibus.internal/bus/hook"
	"unibus.internal/cli/unibusctl/term"
)

// planHooks plans the changes to a room's webhooks. It leaves expiry changes to the operator, because changing a webhook's
// expiry also replaces its secret, which every sender must then be given.
func (p *planner) planHooks(id bus.RoomID, want Room) {
	p.enter("rooms", id, "hooks")
	if len(want.Hooks) > 0 && (!want.Durable || want.Encrypted) {
		p.addProblem("room %s can have no hooks: it has to be durable and not encrypted", id)
		return
	}
	hookCount := 0
	for _, h := range p.Hooks {
		if _, named := want.Hooks[h.Name]; h.Room == id && (named || !p.opts.Prune) {
			hookCount++
		}
	}
	for _, name := range slices.Sorted(maps.Keys(want.Hooks)) {
		p.enter("rooms", id, "hooks", name)
		w := want.Hooks[name]
		h := bus.NewHook{Name: name, Topic: cmp.Or(w.Topic, string(name)), Template: string(w.Template), Reads: w.Reads}
		var signedStated bool
		h.Signed, signedStated = settingOrDefault(p.file, w.Signed, false)
		if w.Reads {
			h.Topic = w.Topic // Validate rejects a topic for a read token
		}
		end, err := parseExpiry(w.Expires)
		if err == nil && end != nil && end.After(p.Now) {
			h.TTL = hookTTL(*end, p.Now)
		}
		if err == nil && w.Expect != "" {
			h.Expect, err = bus.ParseSeconds(w.Expect)
		}
		_, unreadable := hook.Parse(h.Template)
		if unreadable != nil {
			unreadable = term.ExplainSyntax(h.Template, unreadable)
		}
		if err = cmp.Or(err, h.Validate(), unreadable); err != nil {
			p.addProblem("hook %s of room %s: %v", name, id, err)
			continue
		}
		create := admin.Admin.CreateHook
		secret := fmt.Sprintf("hook %s of room %s", name, id)
		i := slices.IndexFunc(p.Hooks, func(h bus.HookInfo) bool { return h.Room == id && h.Name == name })
		if i >= 0 && slices.Contains(p.opts.LostSecrets, secret) { // as if it were not there
			i, create = -1, func(a admin.Admin, ctx context.Context, id bus.RoomID, h bus.NewHook) (bus.HookCreated, error) {
				return a.RenewHook(ctx, id, h.Name, &h.TTL)
			}
		}
		switch {
		case i >= 0:
			have := p.Hooks[i]
			if have.Topic != h.Topic || have.Template != h.Template || have.Reads != h.Reads || (signedStated && have.Signed != h.Signed) {
				p.addDifference("hook %s of room %s differs in topic, template, signed or reads, which are fixed when a hook is made: %s", name, id, bus.Command("unibusctl hook revoke %s %s", id, name))
			}
			if have.ExpectSeconds != int64(h.Expect/time.Second) {
				p.addDifference("hook %s of room %s differs in expect, which is fixed when a hook is made: %s", name, id,
					bus.Command("unibusctl hook revoke %s %s", id, name))
			}
			if w.Expires != "" && !sameExpiry(have.ExpiresAt, end) {
				p.addDifference("the end of hook %s of room %s changes with its secret: %s", name, id,
					bus.Command("unibusctl hook renew %s %s --expires %s", id, name, w.Expires))
			}
			continue
		case end != nil && !end.After(p.Now):
			continue // already expired
		case w.Reads:
			p.addDifference("hook %s reads room %s, so an owner of the room makes it: %s", name, id,
				bus.Command("unibusctl hook create %s --name %s --read", id, name))
			continue
		}
		if hookCount++; hookCount > bus.HooksPerRoom {
			p.addProblem("room %s would have %d hooks, and may have %d", id, hookCount, bus.HooksPerRoom)
		}
		what := "make " + secret
		if end != nil {
			what += ", until " + end.Format(time.RFC3339)
			p.recordDateOnlyExpiry(w.Expires)
		}
		planned := time.Now()
		p.steps = append(p.steps, phasedStep{phaseHooks, Step{
			Description: what, ConflictKey: secret, Secret: secret, Widens: true,
			Do: func(ctx context.Context, a admin.Admin) (StepResult, error) {
				if end != nil { // the steps before this one may have taken minutes
					h.TTL = hookTTL(*end, p.Now.Add(time.Since(planned)))
				}
				made, err := create(a, ctx, id, h)
				return StepResult{Change: made.Change, Hook: &made}, err
			},
		}})
	}
	for _, h := range p.Hooks {
		if _, named := want.Hooks[h.Name]; p.opts.Prune && !named && h.Room == id {
			p.addStep(phaseRevoke, fmt.Sprintf("hook %s of %s", h.Name, id), fmt.Sprintf("revoke hook %s of room %s",
				h.Name, id), bus.Command("unibusctl hook revoke %s %s", id, h.Name), func(ctx context.Context,
				a admin.Admin,
			) (bus.Change, error) {
				return a.RevokeHook(ctx, id, h.Name)
			})
		}
	}
}

// hookTTL returns the lifetime of a hook that expires at end. It is never 0, which means no expiry.
func hookTTL(end, now time.Time) time.Duration {
	return max(end.Sub(now).Truncate(time.Second), time.Second)
}

// sameExpiry reports whether two expiry times are both nil or less than a minute apart. The tolerance is needed because a
// webhook's lifetime is in whole seconds and starts when a node creates the webhook.
func sameExpiry(a, b *time.Time) bool {
	return (a == nil && b == nil) || (a != nil && b != nil && a.Sub(*b).Abs() < time.Minute)
}
