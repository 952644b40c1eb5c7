package accessplan

import (
	"cmp"
	"context"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/internal/control/admin"
)

// changedSSO returns the single sign-on settings in f, or nil if f leaves those of s as they are. It also returns nil
// for invalid settings, which planSSO reports.
func changedSSO(f accessfile.File, s State) *bus.SSOSettings {
	want, err := f.SSOSettings(s.SSO)
	if f.SSO == nil || err != nil || isSameSSO(s.normalizedSSO(), want) {
		return nil
	}
	return &want
}

// exportSSO returns the sso section for a state, or nil if single sign-on is off.
func exportSSO(s State) *accessfile.SSO {
	if s.SSO.Issuer == "" {
		return nil
	}

	settings := s.normalizedSSO()
	section := &accessfile.SSO{
		Issuer: settings.Issuer, Client: settings.Client, SignIn: accessfile.FormatSeconds(settings.SignIn), Groups: map[string]map[bus.RoomID]bus.RoomRole{},
		Claim: settings.Claim, Scopes: settings.Scopes, Params: settings.Params, Redirect: settings.Redirect, ClientSecret: settings.ClientSecret, CA: accessfile.Text(settings.CA),
		Userinfo: settings.Userinfo,
	}
	if settings.NeedsRefresh() { // otherwise Lasts has its default, the sign-in interval
		section.Lasts = accessfile.FormatSeconds(settings.Lasts)
	}

	var previous []accessfile.PreviousProvider
	for _, p := range settings.Previous {
		previous = append(previous, accessfile.PreviousProvider{Issuer: p.Issuer, Client: p.Client, Same: &p.Same})
	}
	if previous != nil {
		section.Previous = &previous
	}
	if settings.NoReplace {
		section.Replace = new(false)
	}

	for _, g := range settings.Groups {
		if g.Role == bus.Auditor {
			section.Auditors = append(section.Auditors, g.Group)
		}
		section.Groups[g.Group] = map[bus.RoomID]bus.RoomRole{}
		for _, r := range g.Rooms {
			section.Groups[g.Group][r.Room] = r.Role
		}
	}
	return section
}

// planSSO adds a step that changes the single sign-on settings, if they differ from the access file's sso section. The
// settings name the identity provider, and say which rooms, accounts and roles each of its groups gives.
func (p *planner) planSSO() {
	if p.file.SSO == nil {
		return
	}

	p.setErrorLocation("sso")
	request, err := p.file.SSOSettings(p.SSO) // the file's settings, in the form that is sent to the API
	if err != nil {
		p.addProblem("sso: %v", err)
		return
	}

	if !p.checkGroupRooms(request) {
		return
	}

	// Stop if nothing changes.
	current := p.normalizedSSO()
	if isSameSSO(current, request) {
		return
	}

	// If the provider changes, explain what that means for existing users, or reject it.
	willBeStored := request
	request = withClearedFields(request, current)
	p.checkEffectOfProviderChange(current, request)

	// Users may lose rooms, so run with the revocations. Run later if single sign-on was off, or if a room must be
	// created first.
	stepPhase := phaseRevoke
	if current.Issuer == "" || p.grantsNewRoom(request) {
		stepPhase = phaseMembers
	}

	// Add the step, and annotate it with what it gives and changes.
	sent := withExplicitAllowAll(request)
	p.addStep(stepPhase, "sso", describeSSOChange(current, request), "",
		func(ctx context.Context, _ admin.Admin) (bus.Change, error) {
			return p.opts.Accounts.SetSSO(ctx, sent)
		})
	p.recordChange("" /* subject */, bus.PlannedChange{Action: bus.PlanSetSSO, SSO: &sent})
	gains := describeSSOGains(current, request)
	p.setLastStepWidens(len(gains) > 0)
	p.addDetails(gains...)
	p.addRemarks(p.describeGroupChanges(current, willBeStored)...)
	p.lastStep().Changes = current.Issuer != "" && request.Issuer != "" // the step edits settings, rather than turning them on or off

	p.plannedSSO = willBeStored
	p.warnOfGroupLosses(current, willBeStored)
}

// checkGroupRooms records a problem for each room that a group in settings can't give. The rooms must exist when the
// step runs. It returns false if the settings have to wait for a later run.
func (p *planner) checkGroupRooms(settings bus.SSOSettings) (canApplyNow bool) {
	for _, g := range settings.Groups {
		p.checkGroupIsNamed(g)
		for _, r := range g.Rooms {
			p.setErrorLocation("sso", "groups", g.Group, r.Room)
			room, exists := p.rooms[r.Room] // includes the rooms that earlier steps create
			_, isInFile := p.file.Rooms[r.Room]
			switch {
			// The file has the room, but it can't be created until its invited owner has joined. Leave single sign-on
			// for a later run.
			case !exists && isInFile:
				p.awaitsInvitee = true
				p.addNote("single sign-on is unchanged until room %s exists", r.Room)
				return false
			case !exists:
				p.addProblem("sso: group %s grants room %s, which does not exist%s", g.Group, r.Room, p.suggestRoom(r.Room))
			case room.Status != bus.RoomActive:
				p.addProblem("sso: group %s grants room %s, which is archived", g.Group, r.Room)
			case room.Encrypted:
				p.addProblem("sso: group %s grants room %s, which is encrypted: only its owners can admit people", g.Group, r.Room)
			}
		}
	}
	return true
}

// grantsNewRoom reports whether a group in settings gives a room that doesn't exist before the plan.
func (s State) grantsNewRoom(settings bus.SSOSettings) bool {
	for _, g := range settings.Groups {
		for _, r := range g.Rooms {
			if !slices.ContainsFunc(s.Rooms, func(existing bus.RoomDetail) bool { return existing.Room == r.Room }) {
				return true
			}
		}
	}
	return false
}

// withClearedFields returns the request that turns the current settings into want. If a request omits Userinfo,
// Previous, or a group's Role or Accounts, the API keeps the stored value, so clearing one takes an explicit value.
func withClearedFields(want, current bus.SSOSettings) bus.SSOSettings {
	if want.Userinfo == nil && current.Userinfo != nil {
		want.Userinfo = new(false)
	}
	if want.Previous == nil && current.Previous != nil {
		want.Previous = []bus.SSOProvider{}
	}

	hasAccounts := slices.ContainsFunc(current.Groups, func(g bus.SSOGroup) bool { return g.Accounts != nil })
	hasRoles := slices.ContainsFunc(current.Groups, func(g bus.SSOGroup) bool { return g.Role != "" })
	want.Groups = slices.Clone(want.Groups)
	for i, g := range want.Groups {
		if g.Role == "" && hasRoles {
			want.Groups[i].Role = bus.Member
		}
		if g.Accounts == nil && hasAccounts {
			want.Groups[i].Accounts = []bus.AccountAccess{}
		}
	}
	return want
}

func describeSSOChange(current, want bus.SSOSettings) string {
	switch {
	case want.Issuer == "":
		return "disable single sign-on"
	case want.Issuer != current.Issuer:
		return "enable single sign-on with " + want.Issuer
	case want.Client != current.Client:
		return fmt.Sprintf("enable single sign-on with %s, as client %s", want.Issuer, want.Client)
	}
	return "update the single sign-on settings"
}

// orderGroupChange makes the steps that are marked precedesGroupChange finish before the one that changes the single
// sign-on settings. Otherwise the new groups would briefly give those users more than their entries do, or less, which
// would close their connections. It must run before the steps are sorted by phase.
func (p *planner) orderGroupChange() {
	ssoIndex := slices.IndexFunc(p.steps, func(s phasedStep) bool { return s.change != nil && s.change.Action == bus.PlanSetSSO })
	if ssoIndex < 0 {
		return
	}

	// Steps with the same phase and conflict key run one after another, in the order of the list.
	ssoStep := p.steps[ssoIndex]
	lastIndex := ssoIndex
	for i, step := range p.steps {
		if step.precedesGroupChange && step.phase >= ssoStep.phase && step.phase < phaseRevokeSelf {
			p.steps[i].phase = ssoStep.phase
			p.steps[i].ConflictKey = ssoStep.ConflictKey
			lastIndex = max(lastIndex, i)
		}
	}
	p.steps = slices.Insert(slices.Delete(p.steps, ssoIndex, ssoIndex+1), lastIndex, ssoStep)
}

// isSameSSO reports whether two single sign-on settings are equal, whatever the order of their subject patterns. Both
// must be sorted as by normalizedSSO.
func isSameSSO(a, b bus.SSOSettings) bool {
	isSameAccount := func(a, b bus.AccountAccess) bool { return a.Account == b.Account && a.Equal(b.AccountRights) }
	isSameGroup := func(a, b bus.SSOGroup) bool {
		return a.Group == b.Group && a.Role == b.Role && slices.Equal(a.Rooms, b.Rooms) && slices.EqualFunc(a.Accounts, b.Accounts, isSameAccount)
	}
	hasSameGroups := slices.EqualFunc(a.Groups, b.Groups, isSameGroup)
	a.Groups, b.Groups = nil, nil // compare all other fields
	return hasSameGroups && reflect.DeepEqual(a, b)
}

// normalizedSSO returns the single sign-on settings sorted as in an access file. It omits archived rooms, because no access
// file may name them.
func (s State) normalizedSSO() bus.SSOSettings {
	normalized := s.SSO
	normalized.Groups = []bus.SSOGroup{}
	for _, g := range s.SSO.Groups {
		rooms := slices.DeleteFunc(append([]bus.InvitedRoom{}, g.Rooms...), func(r bus.InvitedRoom) bool {
			return slices.ContainsFunc(s.Rooms, func(room bus.RoomDetail) bool { return room.Room == r.Room && room.Status != bus.RoomActive })
		})
		slices.SortFunc(rooms, func(a, b bus.InvitedRoom) int { return cmp.Compare(a.Room, b.Room) })
		normalized.Groups = append(normalized.Groups, bus.SSOGroup{Group: g.Group, Rooms: rooms, Accounts: accessfile.SortedAccounts(g.Accounts), Role: g.Role})
	}

	slices.SortFunc(normalized.Groups, func(a, b bus.SSOGroup) int { return strings.Compare(a.Group, b.Group) })
	return normalized
}
