package accessplan

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	rules "unibus.internal/internal/control/access"
	"unibus.internal/internal/control/admin"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/hook"
	"unibus.internal/internal/wording"
)

// planHooks plans the webhooks of one room, from the room's entry want in the access file. It creates those that the
// cluster lacks, and with --prune revokes those that the file lacks.
//
// If an existing webhook differs from the file, that is only noted. Even a new expiry would replace its secret, which
// every sender must then be given.
func (p *planner) planHooks(roomID bus.RoomID, want accessfile.Room) {
	p.setErrorLocation("rooms", roomID, "hooks")
	if len(want.Hooks) > 0 && (!want.Durable || want.Encrypted) {
		p.addProblem("room %s cannot have hooks: it must be durable and not encrypted", roomID)
		return
	}

	// Count the existing hooks that stay, to check the room's limit.
	hookCount := 0
	for _, existing := range p.Hooks {
		if _, isInFile := want.Hooks[existing.Name]; existing.Room == roomID && (isInFile || !p.opts.Prune) {
			hookCount++
		}
	}

	for _, name := range slices.Sorted(maps.Keys(want.Hooks)) {
		p.setErrorLocation("rooms", roomID, "hooks", name)
		entry := want.Hooks[name]
		newHook, expiry, err := p.parseHook(name, entry)
		if err != nil {
			p.addProblem("hook %s of room %s: %v", name, roomID, err)
			continue
		}

		// Skip the hooks that need no step. An existing hook needs one only if an earlier attempt created it but the
		// response was lost, so that nobody knows its secret.
		existingIndex := slices.IndexFunc(p.Hooks, func(h bus.HookInfo) bool { return h.Room == roomID && h.Name == name })
		isSecretLost := existingIndex >= 0 && slices.Contains(p.opts.LostSecrets, hookLabel(roomID, name))
		switch {
		case existingIndex >= 0 && !isSecretLost:
			p.compareHook(p.Hooks[existingIndex], entry, newHook, expiry)
			continue
		case expiry != nil && !expiry.After(p.Now):
			continue // already expired
		case entry.Reads: // a read token, which apply cannot create
			p.addManualFix("%s: %s", fmt.Sprintf("hook %s is a read token, which an owner of room %s must create", name, roomID),
				bus.Command("unibusctl hook create %s --name %s --read", roomID, name))
			continue
		}

		// Check the room's limit. A hook that only gets a new secret was counted above, among the existing ones.
		if !isSecretLost {
			hookCount++
			if hookCount > record.HooksPerRoom {
				p.addProblem("room %s would have %d hooks, but the limit is %d", roomID, hookCount, record.HooksPerRoom)
			}
		}

		// Add the step, which creates the hook or gives the existing one a new secret.
		if expiry != nil {
			p.noteIfExpiryLacksTime(entry.Expires)
		}
		p.planHookSecret(roomID, newHook, expiry, isSecretLost /* the hook exists, so only renew it */)

		// A hook can't outlast the access of whoever creates it. Without an expiry, the plan says that it ends with the
		// caller's access. With one, the caller's access must last as long, or the cluster would silently shorten it.
		if entry.Expires == "" {
			p.remarkEndsWithCaller()
		} else {
			p.requireCallerAccessUntil(rules.Delegation{Room: roomID, Until: expiry})
		}
	}

	if p.opts.Prune {
		p.pruneHooks(roomID, want)
	}
}

func hookLabel(roomID bus.RoomID, name bus.HookName) string {
	return fmt.Sprintf("hook %s of room %s", name, roomID)
}

// parseHook validates a webhook's entry in the file. It returns the request that creates the webhook, and its expiry or
// nil.
func (p *planner) parseHook(name bus.HookName, entry accessfile.Hook) (request bus.NewHook, expiry *time.Time, err error) {
	request = bus.NewHook{Name: name, Topic: cmp.Or(entry.Topic, string(name)), Template: string(entry.Template), Reads: entry.Reads} // the topic defaults to the hook's name
	request.Signed, _ = accessfile.SettingOrDefault(p.file, entry.Signed, false)
	if entry.Reads {
		request.Topic = entry.Topic // a read token has no default topic, and Validate rejects an explicit one
	}

	if expiry, err = accessfile.ParseExpiry(entry.Expires); err != nil {
		return request, expiry, err
	}
	if expiry != nil && expiry.After(p.Now) {
		request.TTL = hookTTL(*expiry, p.Now)
	}
	if entry.Expect != "" { // how long the hook may be silent before an alert is raised
		if request.Expect, err = bus.ParseSeconds(entry.Expect); err != nil {
			return request, expiry, err
		}
	}

	if err := request.Validate(); err != nil {
		return request, expiry, err
	}
	if _, err := hook.Parse(request.Template); err != nil {
		return request, expiry, wording.ExplainSyntax(request.Template, err)
	}
	return request, expiry, nil
}

// compareHook adds a note, with the command that fixes it, for each way in which an existing webhook differs from its
// entry in the file. want and expiry are parsed from entry.
func (p *planner) compareHook(current bus.HookInfo, entry accessfile.Hook, want bus.NewHook, expiry *time.Time) {
	roomID := current.Room
	name := current.Name
	revokeCommand := bus.Command("unibusctl hook revoke %s %s", roomID, name)

	// A file of version 1 that omits "signed" leaves it unchanged, so compare it only if the file states it.
	_, isSignedStated := accessfile.SettingOrDefault(p.file, entry.Signed, false)
	differsInSigned := isSignedStated && current.Signed != want.Signed
	if current.Topic != want.Topic || current.Template != want.Template || current.Reads != want.Reads || differsInSigned { // Reads: the hook is a read token
		p.addManualFix("hook %s of room %s differs in topic, template, signed or reads, which are fixed when a hook is made: %s",
			name, roomID, revokeCommand)
	}
	if current.ExpectSeconds != int64(want.Expect/time.Second) { // Expect: how long the hook may be silent before an alert
		p.addManualFix("hook %s of room %s differs in expect, which is fixed when a hook is made: %s", name, roomID, revokeCommand)
	}

	if entry.Expires != "" && !sameExpiry(current.ExpiresAt, expiry) {
		p.addManualFix("%s: %s", fmt.Sprintf("the expiry of hook %s of room %s changes only with a new secret", name, roomID),
			bus.Command("unibusctl hook renew %s %s --expires %s", roomID, name, entry.Expires))
	}
}

// planHookSecret adds the step that creates a webhook with the given expiry, which may be nil. If the webhook exists
// already, the step only gives it a new secret.
func (p *planner) planHookSecret(roomID bus.RoomID, request bus.NewHook, expiry *time.Time, exists bool) {
	label := hookLabel(roomID, request.Name)
	description := "create " + label
	if expiry != nil {
		description += ", until " + expiry.Format(time.RFC3339)
	}

	plannedAt := time.Now()
	p.steps = append(p.steps, phasedStep{
		phase:       phaseIntegrations,
		Description: description,
		ConflictKey: label, Secret: label, ShowsSecret: true, Widens: true,
		Do: func(ctx context.Context, a admin.Admin) (StepResult, error) {
			if expiry != nil { // the steps before this one may have taken minutes
				request.TTL = hookTTL(*expiry, p.Now.Add(time.Since(plannedAt)))
			}

			var created bus.HookCreated
			var err error
			if exists {
				created, err = a.RenewHook(ctx, roomID, request.Name, new(request.TTL))
			} else {
				created, err = a.CreateHook(ctx, roomID, request)
			}
			return StepResult{Change: created.Change, Hook: &created}, err
		},
	})
}

// pruneHooks plans to revoke a room's webhooks that its entry in the file doesn't list.
func (p *planner) pruneHooks(roomID bus.RoomID, want accessfile.Room) {
	for _, h := range p.Hooks {
		if _, isInFile := want.Hooks[h.Name]; isInFile || h.Room != roomID {
			continue
		}
		p.addStep(phaseRevoke, fmt.Sprintf("hook %s of %s", h.Name, roomID), "revoke "+hookLabel(roomID, h.Name),
			bus.Command("unibusctl hook revoke %s %s", roomID, h.Name),
			func(ctx context.Context, a admin.Admin) (bus.Change, error) { return a.RevokeHook(ctx, roomID, h.Name) })
		p.markIrreversible()
	}
}

// hookTTL returns the lifetime of a hook with the given expiry. It is never 0, which means no expiry.
func hookTTL(expiry, now time.Time) time.Duration {
	return max(expiry.Sub(now).Truncate(time.Second), time.Second)
}

// sameExpiry reports whether two expiry times are both nil or less than a minute apart. The tolerance is needed because a
// webhook's lifetime is in whole seconds and starts when a node creates the webhook.
func sameExpiry(a, b *time.Time) bool {
	if a == nil || b == nil {
		return a == b
	}
	return a.Sub(*b).Abs() < time.Minute
}
