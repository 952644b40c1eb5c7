package change_test

import (
	"slices"
	"strings"
	"testing"
)

// Fixed sequences agree with the model: regressions that once granted too much, and cases that random runs rarely
// reach.
func TestAccessCases(t *testing.T) {
	const dan, ops, lab = 4, 0, 1
	const staff, devs, leads, newKey = 0, 1, 2, 5 // values of step.n for "sign in"; a new key is in devs
	do := func(name string, s step) step {
		s.op = operationNamed(name)
		return s
	}
	add := func(by, who, room int, r role, minutes modelTime) step {
		return do("add member", step{by: by, who: who, room: room, role: r, minutes: minutes, n: 1})
	}
	remove := func(who, room int) step { return do("remove member", step{who: who, room: room}) }
	change := func(name string, who int) step { return do(name, step{who: who}) }
	expire := func(who int, minutes modelTime) step { return do("set expiry", step{who: who, minutes: minutes}) }
	signIn := func(who, n int) step { return do("sign in", step{who: who, n: n}) }
	grantTo := func(by, room, other int) step { return do("set grant_to", step{by: by, room: room, other: other}) }
	ask := func(who, room int) step {
		return do("request", step{who: who, room: room, role: writer, minutes: 3 * day})
	}
	approve := func(who, room int) step { return do("approve", step{who: who, room: room}) }
	secret := func(by, room, kind int, minutes modelTime) step {
		return do("hook secret", step{by: by, room: room, n: kind, minutes: minutes})
	}
	token, invitation := secret(ann, ops, readToken, never), add(ann, cat, ops, owner, never)
	wait55, wait2h := do("wait", step{n: 1}), do("wait", step{n: 3})
	suspend, resume, rotate := change("suspend", ann), change("resume", ann), change("rotate", ann)
	guestAdmin := []step{change("set admin", bob), expire(bob, hour)}
	fleet := do("create reusable invite", step{by: bob, role: writer, n: 1})
	enrol := do("enrol host", step{})
	rebuild, absent := do("rebuild host", step{role: writer}), do("expire absent hosts", step{})
	takeOver, bobAdmin := do("take over invite", step{}), change("set admin", bob)
	limit := func(who, room int) step { return do("limit", step{who: who, room: room, n: int(ownOnly)}) }
	lift := func(who, room int) step { return do("limit", step{who: who, room: room, n: int(allTopics)}) }
	leave := func(who, room int) step { return do("remove member", step{by: who, who: who, room: room}) }
	limitedCat := []step{add(root, cat, ops, writer, never), limit(cat, ops)}
	fleetOfOne := []step{bobAdmin, fleet, enrol}
	catInGroup := []step{do("set group accounts", step{role: owner, n: devs}), signIn(cat, devs)}
	grant := func(who int, r role, minutes modelTime) step {
		return do("grant account", step{who: who, role: r, minutes: minutes, other: 1})
	}
	deny := func(who int) step { return do("limit account", step{who: who}) }
	endGrant := do("grant account", step{who: cat, minutes: hour, n: 1})

	for name, steps := range map[string][]step{
		"fleet: creator leaves":          {bobAdmin, fleet, change("revoke", bob), takeOver, enrol},
		"fleet: taken over in time":      {bobAdmin, fleet, takeOver, change("revoke", bob), enrol},
		"fleet: creator is resumed":      {bobAdmin, fleet, change("suspend", bob), change("resume", bob), enrol},
		"fleet: creator expires":         append(slices.Clone(guestAdmin), fleet, enrol, wait2h),
		"fleet: rebuild undoes removal":  append(slices.Clone(fleetOfOne), remove(dan, ops), rebuild, rebuild),
		"fleet: rebuild sheds an expiry": append(slices.Clone(fleetOfOne), expire(dan, hour), absent, rebuild, wait2h, rebuild),
		"fleet: rebuild of an admin":     append(slices.Clone(fleetOfOne), change("set admin", dan), rebuild, absent),
		"fleet: grants of the old key": append(slices.Clone(fleetOfOne),
			add(root, dan, ops, owner, never), secret(dan, ops, readToken, never), rebuild),
		"fleet: restored": append(slices.Clone(fleetOfOne),
			do("back up", step{}), do("restore", step{}), rebuild, do("withdraw reusable invite", step{n: 2})),

		"grants: a short one over a revoke":  append(slices.Clone(catInGroup), change("revoke account", cat), grant(cat, reader, hour), wait2h),
		"grants: a short one over a lasting": {grant(ann, reader, never), grant(ann, owner, hour), deny(ann), wait2h},
		"grants: an expiry lifts no limit":   append(slices.Clone(catInGroup), grant(cat, reader, never), endGrant, wait2h),
		"grants: limits end with the group":  append(slices.Clone(catInGroup), deny(cat), signIn(cat, staff), signIn(cat, devs)),
		"grants: limits follow the group":    append(slices.Clone(catInGroup), deny(cat), do("set group accounts", step{role: writer, n: devs})),
		"grants: unlinked during an exception": append(slices.Clone(catInGroup),
			grant(cat, reader, hour), change("unlink account", cat), wait2h),
		"grants: a credential keeps its limits": {change("set machine", ann), grant(ann, writer, never), change("replace credential", ann)},
		"grants: expiring admin lifts a revoke": slices.Concat(catInGroup, guestAdmin,
			[]step{change("revoke account", cat), signIn(cat, staff), do("follow groups", step{by: bob, who: cat})}),
		"grants: rebuilt during an exception": append(slices.Clone(fleetOfOne),
			grant(dan, writer, never), grant(dan, owner, hour), rebuild, wait2h),

		"limits: leave and return":   append(slices.Clone(limitedCat), leave(cat, ops), add(root, cat, ops, writer, never)),
		"limits: return as an owner": append(slices.Clone(limitedCat), leave(cat, ops), add(root, cat, ops, owner, never)),
		"limits: return with a new key": append(slices.Clone(limitedCat),
			leave(cat, ops), change("rotate", cat), add(ann, cat, ops, writer, never), do("accept", step{who: cat, room: ops})),
		"limits: grant_to still ends": {grantTo(root, ops, den), ask(bob, ops), limit(bob, ops), leave(bob, den)},
		"limits: group still ends":    {signIn(cat, devs), limit(cat, ops), signIn(cat, staff)},
		"limits: group returns":       {signIn(cat, devs), limit(cat, ops), signIn(cat, staff), signIn(cat, leads)},
		"limits: request is no shift": {ask(cat, ops), approve(cat, ops), limit(cat, ops), lift(cat, ops)},

		"temporary owner sets grant_to": {add(root, bob, ops, owner, hour), grantTo(bob, ops, den), wait2h, ask(bob, ops)},
		"temporary owner adds a member": {add(root, bob, ops, owner, hour), add(bob, cat, ops, reader, 6*hour)},
		"temporary owner pins a member": {signIn(cat, devs), add(root, bob, ops, owner, hour), add(bob, cat, ops, writer, never)},
		"temporary owner's secret": {
			add(root, bob, ops, owner, hour), secret(bob, ops, 0, never),
			secret(bob, ops, 0, 58), wait55, secret(ann, ops, 0, never),
		},
		"expiring owner adds a member":      {expire(ann, hour), invitation},
		"inviter gets an expiry":            {invitation, expire(ann, hour)},
		"expiring admin adds a user":        append(slices.Clone(guestAdmin), do("add user", step{by: bob, who: dan, n: 1})),
		"expiring admin takes a key":        append(slices.Clone(guestAdmin), do("rotate", step{by: bob, who: ann})),
		"expiring admin resumes":            append(slices.Clone(guestAdmin), suspend, do("resume", step{by: bob, who: ann})),
		"expiring admin changes groups":     append(slices.Clone(guestAdmin), do("set groups", step{by: bob, room: lab, role: owner, n: 2})),
		"expiring admin grants an account":  append(slices.Clone(guestAdmin), do("grant account", step{by: bob, who: ann, role: owner, minutes: never})),
		"expiring admin creates a token":    append(slices.Clone(guestAdmin), change("set machine", ann), do("create token", step{by: bob, who: ann, minutes: never})),
		"expiring admin makes an auditor":   append(slices.Clone(guestAdmin), do("set auditor", step{by: bob, who: ann})),
		"an auditor's group ends":           {do("set auditor group", step{n: devs}), signIn(cat, devs), do("set groups", step{room: lab, role: owner, n: 2}), signIn(cat, staff)},
		"single sign-on admin adds another": {change("set admin", bob), signIn(bob, staff), do("set admin", step{by: bob, who: ann})},
		"group owner pins herself":          {signIn(cat, leads), add(cat, cat, lab, owner, never), signIn(cat, staff)},
		"temporary role pins a member":      {signIn(cat, devs), add(root, cat, ops, writer, hour), signIn(cat, staff)},
		"own request pins a member":         {signIn(bob, devs), grantTo(root, ops, den), ask(bob, ops), signIn(bob, staff)},
		"temporary role undoes a removal":   {signIn(cat, devs), remove(cat, ops), add(root, cat, ops, reader, hour), wait2h, signIn(cat, devs)},
		"invitation undoes a removal":       {signIn(cat, devs), remove(cat, ops), invitation, signIn(cat, devs)},
		"suspend rotate resume":             {token, invitation, suspend, rotate, resume},
		"revoke rotate":                     {token, invitation, change("revoke", ann), rotate},
		"rotate alone":                      {token, invitation, rotate, rotate, do("accept", step{who: cat, room: ops})},
		"remove add rotate":                 {token, invitation, remove(ann, ops), add(root, ann, ops, owner, never), rotate},
		"rotate remove add":                 {token, invitation, rotate, remove(ann, ops), add(root, ann, ops, owner, never)},
		"invited user rotates":              {invitation, suspend, resume, change("rotate", cat)},
		"demote promote":                    {invitation, add(root, ann, ops, writer, never), add(root, ann, ops, owner, never)},
		"remove and make admin":             {invitation, remove(ann, ops), change("set admin", ann)},
		"grant_to of a suspended owner":     {add(root, ann, den, reader, never), grantTo(ann, ops, den), suspend, resume, ask(bob, ops)},
		"grant_to of an expiring owner":     {add(root, ann, den, reader, never), grantTo(ann, ops, den), expire(ann, hour), ask(bob, ops), wait2h},
		"request of a suspended user":       {ask(ann, lab), suspend, resume},
		"answered request and a new key":    {ask(ann, lab), approve(ann, lab), remove(ann, lab), rotate},
		"answered request and groups":       {ask(bob, ops), signIn(bob, leads), approve(bob, ops), signIn(bob, staff), signIn(bob, leads)},
		"sign-in with a new key":            {signIn(bob, staff), signIn(bob, newKey)},
		"groups return with a new key":      {signIn(cat, leads), secret(cat, lab, readToken, never), signIn(cat, staff), signIn(cat, newKey)},
		"groups of a revoked user":          {signIn(cat, leads), change("revoke", cat), do("set groups", step{room: lab, n: 1}), change("rotate", cat)},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRun(t)
			for i, s := range steps {
				if !r.runStep(s) {
					t.Fatalf("step %d makes no sense after\n  %s", i+1, strings.Join(r.log, "\n  "))
				}
				if r.failure != "" {
					t.Fatalf("\n  %s\n  => %s", strings.Join(r.log, "\n  "), r.failure)
				}
			}
		})
	}
}
