package access

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"unibus.internal/bus"
	rules "unibus.internal/bus/access"
	"unibus.internal/bus/admin"
	"unibus.internal/bus/hook"
	"unibus.internal/cli/unibusctl/internal/term"
)

// planHooks plans the changes to a room's webhooks. It leaves expiry changes to the operator, because changing a webhook's
// expiry also replaces its secret, which every sender must then be given.
func (p *planner) planHooks(id bus.RoomID, want Room) {
	p.enter("rooms", id, "hooks")
	if len(want.Hooks) > 0 && (!want.Durable || want.Encrypted) {
		p.addProblem("room %s cannot have hooks: it must be durable and not encrypted", id)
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
		entry := want.Hooks[name]
		h, end, err := p.parseHook(name, entry)
		if err != nil {
			p.addProblem("hook %s of room %s: %v", name, id, err)
			continue
		}
		i := slices.IndexFunc(p.Hooks, func(h bus.HookInfo) bool { return h.Room == id && h.Name == name })
		isSecretLost := i >= 0 && slices.Contains(p.opts.LostSecrets, hookLabel(id, name))
		switch {
		case i >= 0 && !isSecretLost:
			p.compareHook(p.Hooks[i], entry, h, end)
			continue
		case end != nil && !end.After(p.Now):
			continue // already expired
		case entry.Reads:
			p.addDifference("%s: %s", term.Reworded(
				"hook %s is a read token, which an owner of room %s must create",
				"hook %s reads room %s, so an owner of the room makes it", name, id),
				bus.Command("unibusctl hook create %s --name %s --read", id, name))
			continue
		}
		hookCount++
		if hookCount > bus.HooksPerRoom {
			p.addProblem("room %s would have %d hooks, but the limit is %d", id, hookCount, bus.HooksPerRoom)
		}
		if end != nil {
			p.recordDateOnlyExpiry(entry.Expires)
		}
		p.planHookSecret(id, h, end, isSecretLost)
		if entry.Expires == "" {
			p.remarkCallerExpiry()
		} else { // the cluster would silently shorten an expiry that outlasts the caller
			p.markOpenGift(rules.Delegation{Room: id, Until: end})
		}
	}
	if p.opts.Prune {
		p.pruneHooks(id, want)
	}
}

func hookLabel(id bus.RoomID, name bus.HookName) string {
	return fmt.Sprintf("hook %s of room %s", name, id)
}

// parseHook returns the webhook that an entry describes, and its expiry or nil.
func (p *planner) parseHook(name bus.HookName, entry Hook) (h bus.NewHook, end *time.Time, err error) {
	h = bus.NewHook{Name: name, Topic: cmp.Or(entry.Topic, string(name)), Template: string(entry.Template), Reads: entry.Reads}
	h.Signed, _ = settingOrDefault(p.file, entry.Signed, false)
	if entry.Reads {
		h.Topic = entry.Topic // Validate rejects a topic for a read token
	}
	end, err = parseExpiry(entry.Expires)
	if err == nil && end != nil && end.After(p.Now) {
		h.TTL = hookTTL(*end, p.Now)
	}
	if err == nil && entry.Expect != "" {
		h.Expect, err = bus.ParseSeconds(entry.Expect)
	}
	_, templateErr := hook.Parse(h.Template)
	if templateErr != nil {
		templateErr = term.ExplainSyntax(h.Template, templateErr)
	}
	return h, end, cmp.Or(err, h.Validate(), templateErr)
}

// compareHook notes how an existing webhook differs from its entry. want and end are the results of parseHook.
func (p *planner) compareHook(have bus.HookInfo, entry Hook, want bus.NewHook, end *time.Time) {
	id := have.Room
	name := have.Name
	revoke := bus.Command("unibusctl hook revoke %s %s", id, name)
	_, isSignedStated := settingOrDefault(p.file, entry.Signed, false)
	differsInSigned := isSignedStated && have.Signed != want.Signed
	if have.Topic != want.Topic || have.Template != want.Template || have.Reads != want.Reads || differsInSigned {
		p.addDifference("hook %s of room %s differs in topic, template, signed or reads, which are fixed when a hook is made: %s", name, id, revoke)
	}
	if have.ExpectSeconds != int64(want.Expect/time.Second) {
		p.addDifference("hook %s of room %s differs in expect, which is fixed when a hook is made: %s", name, id, revoke)
	}
	if entry.Expires != "" && !sameExpiry(have.ExpiresAt, end) {
		p.addDifference("%s: %s", term.Reworded(
			"the expiry of hook %s of room %s changes only with a new secret",
			"the end of hook %s of room %s changes with its secret", name, id),
			bus.Command("unibusctl hook renew %s %s --expires %s", id, name, entry.Expires))
	}
}

// planHookSecret adds the step that creates a webhook. If it exists already, the step only gives it a new secret.
func (p *planner) planHookSecret(id bus.RoomID, h bus.NewHook, end *time.Time, exists bool) {
	label := hookLabel(id, h.Name)
	what := term.Reworded("create %s", "make %s", label)
	if end != nil {
		what = term.Textf("%s, until %s", what, end.Format(time.RFC3339))
	}
	planned := time.Now()
	p.steps = append(p.steps, phasedStep{phase: phaseHooks, Step: Step{
		Description: what.Released, Headline: what.Reworded,
		ConflictKey: label, Secret: label, Widens: true,
		Do: func(ctx context.Context, a admin.Admin) (StepResult, error) {
			if end != nil { // the steps before this one may have taken minutes
				h.TTL = hookTTL(*end, p.Now.Add(time.Since(planned)))
			}
			var made bus.HookCreated
			var err error
			if exists {
				made, err = a.RenewHook(ctx, id, h.Name, new(h.TTL))
			} else {
				made, err = a.CreateHook(ctx, id, h)
			}
			return StepResult{Change: made.Change, Hook: &made}, err
		},
	}})
}

// pruneHooks revokes the webhooks of a room that its entry does not name.
func (p *planner) pruneHooks(id bus.RoomID, want Room) {
	for _, h := range p.Hooks {
		if _, named := want.Hooks[h.Name]; named || h.Room != id {
			continue
		}
		p.addStep(phaseRevoke, fmt.Sprintf("hook %s of %s", h.Name, id), "revoke "+hookLabel(id, h.Name),
			bus.Command("unibusctl hook revoke %s %s", id, h.Name),
			func(ctx context.Context, a admin.Admin) (bus.Change, error) { return a.RevokeHook(ctx, id, h.Name) })
		p.markIrreversible()
	}
}

// hookTTL returns the lifetime of a hook that expires at end. It is never 0, which means no expiry.
func hookTTL(end, now time.Time) time.Duration {
	return max(end.Sub(now).Truncate(time.Second), time.Second)
}

// sameExpiry reports whether two expiry times are both nil or less than a minute apart. The tolerance is needed because a
// webhook's lifetime is in whole seconds and starts when a node creates the webhook.
func sameExpiry(a, b *time.Time) bool {
	if a == nil || b == nil {
		return a == b
	}
	return a.Sub(*b).Abs() < time.Minute
}
