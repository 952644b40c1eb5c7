package accessplan

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/cli/unibusctl/internal/access/consequence"
	rules "unibus.internal/internal/control/access"
	"unibus.internal/internal/control/admin"
	"unibus.internal/internal/control/record"
)

// planWorkloads plans the workload logins, with which machine users log in using a platform's tokens, and the issuers
// of those tokens. It must run after the users and grants are planned, because a login depends on them.
func (p *planner) planWorkloads() {
	if p.file.Version < accessfile.Version3 {
		return
	}

	issuerURLs := map[bus.IssuerName]string{} // after the plan
	for _, i := range p.Issuers {
		issuerURLs[i.Name] = i.URL
	}
	for _, name := range slices.Sorted(maps.Keys(p.file.Issuers)) {
		p.setErrorLocation("issuers", name)
		p.planIssuer(name, p.file.Issuers[name].Settings())
		issuerURLs[name] = p.file.Issuers[name].URL
	}

	// Check the limit on issuers. Those that the plan removes still count, because they are removed last. A cluster
	// that is already over the limit may keep the number it has.
	if len(issuerURLs) > max(record.MaxIssuers, len(p.Issuers)) {
		p.setErrorLocation("issuers")
		p.addProblem("the cluster would have %d issuers, with the %d that it has now, but the limit is %d",
			len(issuerURLs), len(p.Issuers), record.MaxIssuers)
	}

	for _, username := range slices.Sorted(maps.Keys(p.file.Users)) {
		logins := p.file.Users[username].WorkloadLogins
		p.checkWorkloadCount(username)
		for _, name := range slices.Sorted(maps.Keys(logins)) {
			p.setErrorLocation("users", username, "workload_logins", name)
			p.planWorkloadLogin(username, name, logins[name], issuerURLs)
		}
	}

	if p.opts.Prune {
		p.pruneWorkloadLogins()
	}
	if p.opts.Prune && p.Account == "" {
		p.pruneIssuers()
	}
}

// workloadKey identifies a workload login.
type workloadKey struct {
	user bus.Handle
	name string
}

// checkWorkloadCount records a problem if a user would have more workload logins than fit into their record.
func (p *planner) checkWorkloadCount(username bus.Handle) {
	listed := p.file.Users[username].WorkloadLogins

	// Count the existing logins that the file omits but that still take a slot. Those are the active ones, even if the
	// plan revokes them, and those that have just ended. An ended login keeps its slot until no token from before its
	// end can seem new, given the allowed clock skew.
	unlisted := 0
	for _, w := range p.currentLogins[username].Workloads {
		hasJustEnded := w.EndedAt != nil && p.Now.Sub(*w.EndedAt) < 2*record.IssuerClockTolerance
		if _, isListed := listed[w.Name]; !isListed && (w.Ended == "" || hasJustEnded) {
			unlisted++
		}
	}

	p.setErrorLocation("users", username, "workload_logins")
	switch {
	case len(listed) > record.MaxWorkloadLogins:
		p.addProblem("%s has %d workload logins, and may have at most %d", username, len(listed), record.MaxWorkloadLogins)
	case len(listed)+unlisted > record.MaxWorkloadLogins:
		p.addProblem("%s would have %d workload logins, and may have at most %d: revoke those that aren't in the file, and wait %s",
			username, len(listed)+unlisted, record.MaxWorkloadLogins, 2*record.IssuerClockTolerance)
	}
}

// planIssuer adds a step that creates or updates an issuer of workload tokens, if it differs from the file.
func (p *planner) planIssuer(name bus.IssuerName, want bus.IssuerSettings) {
	if _, err := bus.ParseIssuerName(string(name)); err != nil {
		p.addProblem("%v", err)
		return
	}
	if err := want.Validate(); err != nil {
		p.addProblem("issuer %s: %v", name, err)
		return
	}

	var current bus.IssuerInfo
	if i := slices.IndexFunc(p.Issuers, func(i bus.IssuerInfo) bool { return i.Name == name }); i >= 0 {
		current = p.Issuers[i]
	}
	exists := current.Name != ""
	switch {
	case exists && current.HasSettings(want):
		if current.FetchError != "" {
			p.warnings = append(p.warnings, fmt.Sprintf("the nodes cannot fetch the keys of issuer %s: %s", name, current.FetchError))
		}
		return
	case current.URL != want.URL && current.Logins > 0:
		p.addProblem("issuer %s has workload logins, so its URL must stay %s: add the new URL as an issuer with another name", name, current.URL)
		return
	}

	description := "add issuer " + string(name)
	if exists {
		description = "change issuer " + string(name)
	}
	p.addStep(phaseUsers, "issuer "+name, description, "", func(ctx context.Context, _ admin.Admin) (bus.Change, error) {
		return p.opts.Workloads.SetIssuer(ctx, name, want, exists /* replace */)
	})

	// Record the access that this step grants, so that the caller's permission to grant it is checked later. The empty
	// Delegation means permanent access to the bus, because an issuer has no expiry.
	p.requireCallerAccessUntil(rules.Delegation{})

	// If logins already use the issuer, the step widens access: whoever holds a new key of the issuer can log in.
	p.setLastStepWidens(current.Logins > 0)

	if !exists {
		p.addDetails(describeIssuerSettings(want)...)
		return
	}
	p.addDiffDetails(describeIssuerSettings(current.Settings()), describeIssuerSettings(want))
	if remark := consequence.DescribeWithdrawnKeys(current, want); remark != "" {
		p.addRemarks(remark)
	}
}

// describeIssuerSettings returns a line for an issuer's URL, and lines that say where its keys come from.
func describeIssuerSettings(s bus.IssuerSettings) []string {
	lines := []string{"url " + s.URL}
	keys, _ := bus.ParseIssuerKeys([]byte(s.Keys)) // keys is empty if the nodes fetch them from the issuer
	for _, id := range record.IssuerKeyIDs(keys) {
		lines = append(lines, "pasted key "+id)
	}

	switch {
	case s.CA != "":
		lines = append(lines, "the nodes fetch its keys, with its own CA")
	case s.Keys == "":
		lines = append(lines, "the nodes fetch its keys")
	}
	return lines
}

// addDiffDetails marks the last step as a change, and adds the lines that differ between before and after to its
// details.
func (p *planner) addDiffDetails(before, after []string) {
	p.lastStep().Changes = true
	added, removed := diffLists(before, after)
	for _, line := range removed {
		p.addDetails("- " + line)
	}
	for _, line := range added {
		p.addDetails("+ " + line)
	}

	// The only changes that the lines don't show are in an issuer's CA or keys.
	if len(added)+len(removed) == 0 {
		p.addDetails("another CA, or another key under the same ID")
	}
}

// planWorkloadLogin adds a step that creates or changes one workload login of a user, if it differs from its entry in
// the access file. A workload login lets an application log in with a token from its platform, the issuer, if that
// token matches a rule. issuerURLs has the URL of each issuer as it will be after the plan.
func (p *planner) planWorkloadLogin(username bus.Handle, name string, entry accessfile.WorkloadLogin, issuerURLs map[bus.IssuerName]string) {
	// Validate the entry.
	label := fmt.Sprintf("workload login %.32s of %.32s", name, username)
	want, err := parseWorkloadLogin(name, entry, issuerURLs)
	if err != nil {
		p.addProblem("%s: %v", label, err)
		return
	}
	url, isRegistered := issuerURLs[want.Issuer]
	if !isRegistered {
		p.addProblem("%s uses issuer %s, which is not defined in the file or in the cluster%s",
			label, want.Issuer, accessfile.SuggestName(want.Issuer, issuerURLs))
		return
	}
	if !p.canHaveWorkloadLogin(username, label, want.Account) {
		return
	}

	current := p.findWorkload(username, name)
	isActive := current.ID != "" && current.Ended == ""
	if isActive && current.Equal(want) {
		return
	}
	if !p.verifyUserIdentity(username) { // the username may belong to someone other than the file means
		return
	}
	for _, warning := range want.WarningsFor(url) {
		p.warnings = append(p.warnings, label+": "+warning)
	}

	description := "create " + label
	if isActive {
		description = "change " + label
	}

	// This phase runs after the users and their grants are in place.
	user := p.referTo(username)
	p.addStep(phaseIntegrations, username, description, "" /* confirmCommand */, func(ctx context.Context, _ admin.Admin) (bus.Change, error) {
		return p.opts.Workloads.SetWorkloadLogin(ctx, user, name, want, isActive /* replace */)
	})
	p.lastStep().replacesWorkload = workloadKey{username, name}

	// The login has no expiry of its own. Have the planner check that the caller may give such lasting access.
	p.lastStep().delegation = &rules.Delegation{}

	// Describe the step: what changes for an existing login, or else the whole rule.
	if isActive {
		p.setLastStepWidens(admitsMore(want, current.WorkloadRule))
		p.addDiffDetails(current.Terms(), want.Terms())
		p.addRemarks("its connections are closed, and reconnect if the new rule admits them")
		return
	}

	p.setLastStepWidens(true)
	p.addDetails(want.Terms()...)
	if current.Ended != "" {
		p.addRemarks(fmt.Sprintf("it has ended before (%s), and tokens from then stay refused", current.Ended))
	}
}

// parseWorkloadLogin validates the name and entry of a workload login, and returns its rule. If issuerURLs has the
// rule's issuer, it also checks that the rule suits that issuer.
func parseWorkloadLogin(name string, entry accessfile.WorkloadLogin, issuerURLs map[bus.IssuerName]string) (bus.WorkloadRule, error) {
	rule, err := entry.Rule()
	if err != nil {
		return rule, err
	}
	if _, err := bus.ParseWorkloadName(name); err != nil {
		return rule, err
	}
	if url, isRegistered := issuerURLs[rule.Issuer]; isRegistered {
		return rule, rule.CheckFor(url)
	}
	return rule, nil
}

// admitsMore reports whether rule may accept a token that other rejects, or allows longer sessions.
func admitsMore(rule, other bus.WorkloadRule) bool {
	dropsClaim := slices.ContainsFunc(other.RequiredClaims(), func(c bus.Claim) bool { return !slices.Contains(rule.Claims, c) })
	lastsLonger := other.MaxSessionSeconds != 0 && (rule.MaxSessionSeconds == 0 || rule.MaxSessionSeconds > other.MaxSessionSeconds)
	return rule.Issuer != other.Issuer || rule.Account != other.Account || dropsClaim || lastsLonger
}

// findWorkload returns the zero value if the user has no workload login of that name.
func (p *planner) findWorkload(username bus.Handle, name string) bus.WorkloadInfo {
	for _, w := range p.currentLogins[username].Workloads {
		if w.Name == name {
			return w
		}
	}
	return bus.WorkloadInfo{}
}

// canHaveWorkloadLogin reports whether the user will be a machine user with a grant for account, once the earlier steps
// have run. If not, it records a problem or a note about the login, which label describes.
func (p *planner) canHaveWorkloadLogin(username bus.Handle, label string, account bus.AppAccount) bool {
	_, exists := p.users[username]
	_, isGrantInFile := p.file.Accounts[account].Users[username]
	isMachine, isStated := accessfile.SettingOrDefault(p.file, p.file.Users[username].Machine, false)
	if !isStated {
		isMachine = p.users[username].Machine
	}

	switch {
	// In the first case the login is skipped without a message: the user is being revoked, or their access expired
	// before they joined.
	case p.file.Users[username].Status == bus.Revoked, !exists && p.lacksAccess[username]:
	case !exists:
		p.addProblem("%s needs a user with a key: add `key` or `generate_key` to the user's entry", label)
	case !isMachine:
		p.addProblem("%s needs machine: true, because only machine users can have workload logins", label)
	case p.hasGrant[grantKey{account, username}]:
		return true
	// Only a note, so that a file stays valid when an expiry in it passes, or when the owners end a grant that it leaves to them.
	case isGrantInFile, p.Account == "" && p.lastGrant(grantKey{account, username}).Delegated:
		p.addNote("%s does not work: the grant for account %s has ended", label, account)
	default:
		p.addProblem("%s needs a grant: list %s among the users of account %s", label, username, account)
	}
	return false
}

// mayPruneLoginsOf reports whether pruning may revoke the workload logins that are missing from a user's entry. A user
// that a cluster's file doesn't list keeps them, because that user is either suspended or managed elsewhere. It is false
// if another step ends the logins anyway.
func (p *planner) mayPruneLoginsOf(username bus.Handle) bool {
	if p.Account != "" {
		return p.users[username].Home == p.Account && p.hasGrant[grantKey{p.Account, username}]
	}
	entry, isInFile := p.file.Users[username]
	return isInFile && entry.Status != bus.Revoked && p.users[username].Home == ""
}

// pruneWorkloadLogins plans to revoke the workload logins that the file doesn't list.
func (p *planner) pruneWorkloadLogins() {
	for _, login := range p.Workloads {
		if _, isListed := p.file.Users[login.Handle].WorkloadLogins[login.Name]; login.Ended != "" || isListed || !p.mayPruneLoginsOf(login.Handle) {
			continue
		}

		label := fmt.Sprintf("workload login %s of %s", login.Name, login.Handle)
		p.addStep(p.revokePhaseFor(login.Handle), login.Handle, "revoke "+label,
			bus.Command("unibusctl workload revoke %s %s", login.Handle, login.Name),
			func(ctx context.Context, _ admin.Admin) (bus.Change, error) {
				return p.opts.Workloads.RevokeWorkloadLogin(ctx, login.NKey, login.Name)
			})
		p.lastStep().replacesWorkload = workloadKey{login.Handle, login.Name}
		p.addDetails(login.Terms()...)
	}
}

// pruneIssuers plans to remove the issuers that the file doesn't list, unless workload logins still need them.
func (p *planner) pruneIssuers() {
	for _, issuer := range p.Issuers {
		if _, isInFile := p.file.Issuers[issuer.Name]; isInFile {
			continue
		}
		if users := p.remainingUsersOfIssuer(issuer.Name); len(users) > 0 {
			p.addNote("issuer %s is not in the file, and stays for the workload logins of %s", issuer.Name, strings.Join(users, ", "))
			continue
		}

		// Remove the issuer in phaseInvites, which is late enough for the steps that revoke the issuer's logins to have
		// run. addStep doesn't treat that phase as taking access away, so mark the step here.
		p.addStep(phaseInvites, "issuer "+issuer.Name, "remove issuer "+string(issuer.Name), "",
			func(ctx context.Context, _ admin.Admin) (bus.Change, error) {
				return p.opts.Workloads.RemoveIssuer(ctx, issuer.Name)
			})
		p.lastStep().Revokes = true
		p.lastStep().ConfirmCommand = bus.Command("unibusctl issuer remove %s", issuer.Name)
	}
}

// remainingUsersOfIssuer returns the sorted names of the users that will still have a workload login for issuer at the
// point in the plan where --prune would remove the issuer.
func (p *planner) remainingUsersOfIssuer(issuer bus.IssuerName) (usernames []string) {
	// Collect the users to whom the file gives such a login.
	for username, u := range p.file.Users {
		for _, w := range u.WorkloadLogins {
			if w.Issuer == issuer && u.Status != bus.Revoked {
				usernames = append(usernames, string(username))
			}
		}
	}

	// Add the users with an active login that the plan won't have revoked by then: users that the file doesn't list,
	// home users, and the admin who applies the plan, whose own logins are revoked only at the end.
	for _, w := range p.Workloads {
		entry, isInFile := p.file.Users[w.Handle]
		_, isListed := entry.WorkloadLogins[w.Name]
		isSpared := p.users[w.Handle].Home != "" && !isListed && entry.Status != bus.Revoked
		if isHandledByFile := isInFile && !isSpared && w.Handle != p.Caller; w.Issuer == issuer && w.Ended == "" && !isHandledByFile {
			usernames = append(usernames, string(w.Handle))
		}
	}

	slices.Sort(usernames)
	return slices.Compact(usernames)
}
