package access

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"unibus.internal/bus"
	rules "unibus.internal/bus/access"
	"unibus.internal/bus/admin"
	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/internal/consequence"
)

// planWorkloads plans the issuers and workload logins. It must follow the users and their grants, on which a login depends.
func (p *planner) planWorkloads() {
	if p.file.Version < fullVersion {
		return
	}
	urls := map[bus.IssuerName]string{} // after the plan
	for _, i := range p.Issuers {
		urls[i.Name] = i.URL
	}
	for _, name := range slices.Sorted(maps.Keys(p.file.Issuers)) {
		p.enter("issuers", name)
		p.planIssuer(name, p.file.Issuers[name].settings())
		urls[name] = p.file.Issuers[name].URL
	}
	if len(urls) > max(bus.MaxIssuers, len(p.Issuers)) { // those that the plan removes go last
		p.enter("issuers")
		p.addProblem("the cluster would have %d issuers, with the %d that it has now, but the limit is %d", len(urls), len(p.Issuers), bus.MaxIssuers)
	}
	for _, h := range slices.Sorted(maps.Keys(p.file.Users)) {
		logins := p.file.Users[h].WorkloadLogins
		p.checkWorkloadCount(h)
		for _, name := range slices.Sorted(maps.Keys(logins)) {
			p.enter("users", h, "workload_logins", name)
			p.planWorkloadLogin(h, name, logins[name], urls)
		}
	}
	if p.opts.Prune {
		p.pruneWorkloadLogins()
		p.pruneIssuers()
	}
}

// checkWorkloadCount records a problem if the workload logins of h would not fit into its record. One that has ended keeps its
// place until no token from before its end can seem new, so those that the plan revokes count too.
func (p *planner) checkWorkloadCount(h bus.Handle) {
	listed := p.file.Users[h].WorkloadLogins
	others := 0
	for _, w := range p.holdingsOf(h).Workloads {
		hasJustEnded := w.EndedAt != nil && p.Now.Sub(*w.EndedAt) < 2*bus.IssuerClockTolerance
		if _, isListed := listed[w.Name]; !isListed && (w.Ended == "" || hasJustEnded) {
			others++
		}
	}
	p.enter("users", h, "workload_logins")
	switch {
	case len(listed) > bus.MaxWorkloadLogins:
		p.addProblem("%s has %d workload logins, and may have at most %d", h, len(listed), bus.MaxWorkloadLogins)
	case len(listed)+others > bus.MaxWorkloadLogins:
		p.addProblem("%s would have %d workload logins, and may have at most %d: revoke those that aren't in the file, and wait %s",
			h, len(listed)+others, bus.MaxWorkloadLogins, 2*bus.IssuerClockTolerance)
	}
}

func (p *planner) planIssuer(name bus.IssuerName, want bus.IssuerSettings) {
	if _, err := bus.ParseIssuerName(string(name)); err != nil {
		p.addProblem("%v", err)
		return
	}
	if err := want.Validate(); err != nil {
		p.addProblem("issuer %s: %v", name, err)
		return
	}
	var have bus.IssuerInfo
	if i := slices.IndexFunc(p.Issuers, func(i bus.IssuerInfo) bool { return i.Name == name }); i >= 0 {
		have = p.Issuers[i]
	}
	exists := have.Name != ""
	switch {
	case exists && have.HasSettings(want):
		if have.FetchError != "" {
			p.warnings = append(p.warnings, fmt.Sprintf("the nodes cannot fetch the keys of issuer %s: %s", name, have.FetchError))
		}
		return
	case !p.checkLevel(stream.Level10, "issuer "+string(name)):
		return
	case have.URL != want.URL && have.Logins > 0:
		p.addProblem("issuer %s has workload logins, so its URL must stay %s: add the new URL as an issuer with another name", name, have.URL)
		return
	}
	what := "add issuer " + string(name)
	if exists {
		what = "change issuer " + string(name)
	}
	p.addStep(phaseUsers, "issuer "+name, what, "", func(ctx context.Context, _ admin.Admin) (bus.Change, error) {
		return p.opts.Workloads.SetIssuer(ctx, name, want, exists)
	})
	p.markOpenGift(rules.Delegation{})
	p.markWidening(have.Logins > 0) // a new key of the issuer lets its holder log in
	if !exists {
		p.addDetails(issuerTerms(want)...)
		return
	}
	p.describeChangedTerms(issuerTerms(have.Settings()), issuerTerms(want))
	if remark := consequence.DescribeWithdrawnKeys(have, want); remark != "" {
		p.addRemarks(remark)
	}
}

func issuerTerms(s bus.IssuerSettings) []string {
	terms := []string{"url " + s.URL}
	keys, _ := bus.ParseIssuerKeys([]byte(s.Keys)) // there are none if they are fetched
	for _, id := range bus.IssuerKeyIDs(keys) {
		terms = append(terms, "pasted key "+id)
	}
	switch {
	case s.CA != "":
		terms = append(terms, "the nodes fetch its keys, with its own CA")
	case s.Keys == "":
		terms = append(terms, "the nodes fetch its keys")
	}
	return terms
}

// describeChangedTerms adds the terms that come and go to the last step.
func (p *planner) describeChangedTerms(before, after []string) {
	p.lastStep().Changes = true
	added, removed := diffTerms(before, after)
	for _, term := range removed {
		p.addDetails("- " + term)
	}
	for _, term := range added {
		p.addDetails("+ " + term)
	}
	if len(added)+len(removed) == 0 {
		p.addDetails("another CA, or another key under the same ID")
	}
}

func (p *planner) planWorkloadLogin(h bus.Handle, name string, entry WorkloadLogin, urls map[bus.IssuerName]string) {
	subject := fmt.Sprintf("workload login %.32s of %.32s", name, h)
	want, err := entry.rule()
	url, isRegistered := urls[want.Issuer]
	if err == nil {
		_, err = bus.ParseWorkloadName(name)
	}
	if err == nil && isRegistered {
		err = want.CheckFor(url)
	}
	switch {
	case err != nil:
		p.addProblem("%s: %v", subject, err)
		return
	case !isRegistered:
		p.addProblem("%s uses issuer %s, which is not defined in the file or in the cluster%s", subject, want.Issuer, suggestName(want.Issuer, urls))
		return
	case !p.canHaveWorkloadLogin(h, subject, want.Account):
		return
	}
	have := p.findWorkload(h, name)
	isLive := have.ID != "" && have.Ended == ""
	if (isLive && have.Equal(want)) || !p.checkLevel(stream.Level10, subject) || !p.checkHandleOwner(h) {
		return
	}
	for _, warning := range want.WarningsFor(url) {
		p.warnings = append(p.warnings, subject+": "+warning)
	}
	what := "create " + subject
	if isLive {
		what = "change " + subject
	}
	who := p.users[h].SignPub.NKey()
	p.addStep(phaseHooks, h, what, "", func(ctx context.Context, _ admin.Admin) (bus.Change, error) {
		return p.opts.Workloads.SetWorkloadLogin(ctx, who, name, want, isLive)
	})
	p.predictFor(h, subject, func(u *holdings) { u.removeWorkload(name) }) // no later step can end the new login
	p.markGift("", nil)
	if isLive {
		p.markWidening(admitsMore(want, have.WorkloadRule))
		p.describeChangedTerms(have.Terms(), want.Terms())
		p.addRemarks("its connections are closed, and reconnect if the new rule admits them")
		return
	}
	p.markWidening(true)
	p.addDetails(want.Terms()...)
	if have.Ended != "" {
		p.addRemarks(fmt.Sprintf("it has ended before (%s), and tokens from then stay refused", have.Ended))
	}
}

// admitsMore reports whether rule admits a token, or for a time, that other does not.
func admitsMore(rule, other bus.WorkloadRule) bool {
	dropsClaim := slices.ContainsFunc(other.RequiredClaims(), func(c bus.Claim) bool { return !slices.Contains(rule.Claims, c) })
	lastsLonger := other.MaxSessionSeconds != 0 && (rule.MaxSessionSeconds == 0 || rule.MaxSessionSeconds > other.MaxSessionSeconds)
	return rule.Issuer != other.Issuer || rule.Account != other.Account || dropsClaim || lastsLonger
}

// removeWorkload removes a workload login from h without reporting it as ended, so that no later step is said to end it.
func (h *holdings) removeWorkload(name string) {
	h.Workloads = slices.DeleteFunc(slices.Clone(h.Workloads), func(w bus.WorkloadInfo) bool { return w.Name == name })
}

// findWorkload returns the zero value if the user has no workload login of that name.
func (p *planner) findWorkload(h bus.Handle, name string) bus.WorkloadInfo {
	for _, w := range p.holdingsOf(h).Workloads {
		if w.Name == name {
			return w
		}
	}
	return bus.WorkloadInfo{}
}

// plannedHoldings returns what user h has after the steps that are planned so far.
func (p *planner) plannedHoldings(h bus.Handle) holdings {
	have := p.holdingsOf(h)
	for ph := phaseNewAdmins; ph <= phaseResign; ph++ {
		for i := range p.steps {
			if s := &p.steps[i]; s.phase == ph && slices.Contains(s.users, h) {
				have = have.edited(s.edit)
			}
		}
	}
	return have
}

// canHaveWorkloadLogin reports whether h is a machine with the account after the earlier steps.
func (p *planner) canHaveWorkloadLogin(h bus.Handle, subject string, account bus.AppAccount) bool {
	_, exists := p.users[h]
	_, isGranted := p.file.Accounts[account].Users[h]
	planned := p.plannedHoldings(h)
	hasGrant := slices.ContainsFunc(planned.Grants, func(g bus.GrantInfo) bool { return g.Account == account })
	switch {
	case p.file.Users[h].Status == bus.Revoked, !exists && p.noAccess[h]:
	case !exists:
		p.addProblem("%s needs a user with a key: add `key` or `generate_key` to the user's entry", subject)
	case !planned.User.Machine:
		p.addProblem("%s needs machine: true, because only machine users can have workload logins", subject)
	case hasGrant:
		return true
	case isGranted: // only a note, so that a file stays valid when an expiry in it passes
		p.addNote("%s does not work: the grant for account %s has ended", subject, account)
	default:
		p.addProblem("%s needs a grant: list %s among the users of account %s", subject, h, account)
	}
	return false
}

// pruneWorkloadLogins revokes the workload logins that their machine's entry lacks. A machine that the file does not name keeps
// its logins, because it is either suspended or managed elsewhere.
func (p *planner) pruneWorkloadLogins() {
	for _, w := range p.Workloads {
		entry, isNamed := p.file.Users[w.Handle]
		if _, isListed := entry.WorkloadLogins[w.Name]; w.Ended != "" || !isNamed || isListed || entry.Status == bus.Revoked {
			continue
		}
		subject := fmt.Sprintf("workload login %s of %s", w.Name, w.Handle)
		p.addStep(p.revokePhaseFor(w.Handle), w.Handle, "revoke "+subject, bus.Command("unibusctl workload revoke %s %s", w.Handle, w.Name),
			func(ctx context.Context, _ admin.Admin) (bus.Change, error) {
				return p.opts.Workloads.RevokeWorkloadLogin(ctx, w.NKey, w.Name)
			})
		p.predictFor(w.Handle, subject, func(u *holdings) { u.removeWorkload(w.Name) })
		p.addDetails(w.Terms()...)
	}
}

// pruneIssuers removes the issuers that the file does not name, after the steps that take their logins away.
func (p *planner) pruneIssuers() {
	for _, i := range p.Issuers {
		if _, isNamed := p.file.Issuers[i.Name]; isNamed {
			continue
		}
		if users := p.plannedUsersOf(i.Name); len(users) > 0 {
			p.addNote("issuer %s is not in the file, and stays for the workload logins of %s", i.Name, strings.Join(users, ", "))
			continue
		}
		p.addStep(phaseInvites, "issuer "+i.Name, "remove issuer "+string(i.Name), "", func(ctx context.Context, _ admin.Admin) (bus.Change, error) {
			return p.opts.Workloads.RemoveIssuer(ctx, i.Name)
		})
		p.lastStep().Revokes = true
		p.lastStep().ConfirmCommand = bus.Command("unibusctl issuer remove %s", i.Name)
	}
}

// plannedUsersOf returns the machines that have a workload login of an issuer when pruneIssuers' steps run.
func (p *planner) plannedUsersOf(issuer bus.IssuerName) (handles []string) {
	for h, u := range p.file.Users {
		for _, w := range u.WorkloadLogins {
			if w.Issuer == issuer && u.Status != bus.Revoked {
				handles = append(handles, string(h))
			}
		}
	}
	for _, w := range p.Workloads {
		_, isNamed := p.file.Users[w.Handle]
		if endsInTime := isNamed && w.Handle != p.Caller; w.Issuer == issuer && w.Ended == "" && !endsInTime {
			handles = append(handles, string(w.Handle))
		}
	}
	slices.Sort(handles)
	return slices.Compact(handles)
}

// indexWorkloads adds the workload logins and issuers to the holdings of their machine, and of the admin who has created them.
func (p *planner) indexWorkloads(ofKey func(nkey string) *holdings) {
	for _, w := range p.Workloads {
		holder, creator := ofKey(w.NKey), ofKey(w.CreatedBy)
		holder.Workloads = append(holder.Workloads, w)
		creator.Seen.Workloads = append(creator.Seen.Workloads, w)
	}
	for _, i := range p.Issuers {
		creator := ofKey(i.ChangedBy)
		creator.Seen.Issuers = append(creator.Seen.Issuers, i.Name)
	}
}
