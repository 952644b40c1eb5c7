package change_test

import (
	"fmt"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
)

// This file has the model's workload logins. Each person has at most one, and package workload tests signatures and claims.

// A platform's token works exactly while its machine has had the login and access without a break since it was issued, whatever
// else happens to grants, keys and admins.
func TestWorkloadModel(t *testing.T) {
	if testing.Short() {
		t.Skip("exhaustive")
	}

	ops := []operation{
		{"set workload login", 10, setWorkloadLogin},
		{"issue workload token", 10, issueWorkloadToken},
		{"revoke workload login", 4, revokeWorkloadLogin},
	}
	for _, name := range []string{
		"wait", "grant account", "revoke account", "record expired grants", "suspend", "resume", "revoke", "rotate", "replace credential",
		"set expiry", "set machine", "set admin", "sign in", "back up", "restore",
	} {
		ops = append(ops, *operationNamed(name))
	}
	opening := []step{{op: &operation{"add issuer", 1, addIssuer}}}
	for _, who := range []int{ann, bob, cat} {
		opening = append(opening, step{op: operationNamed("set machine"), who: who}, step{op: &operation{"grant account", 1, grantShop}, who: who, role: owner, minutes: never, n: 1})
	}
	exploreSeeds(t, 100, ops, opening)
}

// workloadAccess is a person's workload login.
type workloadAccess struct {
	subject int // 0: there is none
	changes int // each change closes its connections
}

type workloadToken struct {
	who      int
	issuedAt modelTime
	ended    bool
}

// expireWorkloads marks what has ended, so that nothing brings it back.
func (m *model) expireWorkloads() {
	for who := range m.people {
		if p := &m.people[who]; p.revoked || !p.machine || !p.shop.terms().isAccess() {
			p.workload.subject = 0
		}
	}
	for n := range m.workloadTokens {
		t := &m.workloadTokens[n]
		t.ended = t.ended || !m.active(t.who) || m.people[t.who].workload.subject == 0
	}
}

func addIssuer(r *run, _ step) *plan {
	return &plan{"the operator adds an issuer", true, func() error {
		return errorOf(r.cluster.Store.SetIssuer(r.ctx, "prod", bus.IssuerSettings{URL: "https://kubernetes.example"}, false))
	}, func() {}}
}

func setWorkloadLogin(r *run, s step) *plan {
	if !r.isAdmin(s.by) || !r.exists(s.who) || len(r.cluster.State().Issuers()) == 0 {
		return nil
	}
	p, subject, replace := &r.people[s.who], 1+s.n%2, s.n > 1
	rule := bus.WorkloadRule{Issuer: "prod", Account: shop, Claims: []bus.Claim{{Name: "sub", Value: fmt.Sprint(subject)}}}
	mayCreate := p.machine && p.shop.terms().isAccess() && p.expiry <= r.expiryOf(s.by) && (replace || p.workload.subject == 0)
	return &plan{
		fmt.Sprintf("%s gives %s a workload login for subject %d (replace: %t)", names[s.by], names[s.who], subject, replace),
		mayCreate || p.workload.subject == subject,
		func() error {
			return errorOf(r.storeFor(s.by).SetWorkloadLogin(r.ctx, r.keys[s.who], "k8s", rule, replace))
		},
		func() {
			if p.workload.subject != subject {
				p.workload = workloadAccess{subject, p.workload.changes + 1}
			}
		},
	}
}

func revokeWorkloadLogin(r *run, s step) *plan {
	p := &r.people[s.who]
	if !r.isAdmin(s.by) || p.workload.subject == 0 {
		return nil
	}
	return &plan{
		fmt.Sprintf("%s revokes the workload login of %s", names[s.by], names[s.who]), true,
		func() error { return errorOf(r.storeFor(s.by).RevokeWorkloadLogin(r.ctx, r.keys[s.who], "k8s")) },
		func() { p.workload.subject = 0 },
	}
}

func issueWorkloadToken(r *run, s step) *plan {
	if !r.active(s.who) {
		return nil
	}
	return &plan{"a platform issues a token for " + names[s.who], true, func() error { return nil }, func() {
		r.workloadTokens = append(r.workloadTokens, workloadToken{who: s.who, issuedAt: r.now})
	}}
}

// workloadLogins is the part of run.logins for the platform's tokens.
func workloadLogins(m *model, state access.State) (all []login) {
	for n, t := range m.workloadTokens {
		p := m.people[t.who]
		issuer, _ := state.Issuer("prod")
		machine, selected, _ := state.WorkloadByAudience(issuer.Audience(bus.Handle(names[t.who]), "k8s"))
		for _, account := range []bus.AppAccount{"", shop} {
			l := login{what: fmt.Sprintf("workload token %d for %q, after %d changes", n+1, account, p.workload.changes), key: machine.Key}
			l.try = func(a *access.Access, now time.Time) (*access.Access, string) {
				session := access.WorkloadSession{ID: selected.ID, IssuedAt: t.issuedAt.time().Unix(), Instance: "pod shop/web-0"}
				return a.ForLogin(access.Login{Account: account, Workload: session}, now)
			}
			if !t.ended && account == shop {
				l.inShop = p.shop.terms().rights
			}
			all = append(all, l)
		}
	}
	return all
}
