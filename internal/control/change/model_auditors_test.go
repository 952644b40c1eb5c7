package change_test

import (
	"fmt"

	"unibus.internal/bus"
	"unibus.internal/internal/control/change"
)

// This file has the model's auditors. No other operation looks at the role, so the model shows that being an
// auditor changes no other right.

// busRoleOf returns the role that a person has now.
func (m *model) busRoleOf(who int) bus.Role {
	p := m.people[who]
	byGroup := p.account && (m.auditorGroups[0] || m.auditorGroups[p.group])
	if !p.admin && (p.auditor || byGroup) {
		return bus.Auditor
	}
	return busRole(p.admin)
}

func setAuditor(r *run, s step) *plan {
	to := bus.Auditor
	if r.people[s.who].auditor {
		to = bus.Member
	}
	return r.changeUser(s, "%s makes %s "+string(to), func(p *person) { p.auditor, p.admin = !p.auditor, false },
		r.patch(bus.UserPatch{Role: &to}))
}

func setAuditorGroup(r *run, s step) *plan {
	if !r.isAdmin(s.by) {
		return nil
	}
	group := s.n % 3
	settings := ssoSettings(r.groups)
	settings.Groups[group].Role = bus.Auditor
	if r.auditorGroups[group] {
		settings.Groups[group].Role = bus.Member
	}
	return &plan{
		fmt.Sprintf("%s makes the group %s %s", names[s.by], groupNames[group], settings.Groups[group].Role), r.expiryOf(s.by) == never,
		func() error { return errorOf(change.SetSSO(r.ctx, r.storeFor(s.by), settings)) },
		func() {
			r.auditorGroups[group] = !r.auditorGroups[group]
			for who, p := range r.people {
				if p.account {
					r.applyGroups(who)
				}
			}
		},
	}
}
