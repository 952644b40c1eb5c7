package grants

import (
	"slices"
	"strings"
	"time"
)

// This file says what a command line names. It reads only the flags, and shares no code with unibus.

// An ability is one thing that a client may be able to do: "connect", "publish SUBJECT" or "subscribe SUBJECT" in the
// account, and "read" or "write" in the room.
type ability = string

var accountAbilities = []ability{
	"connect",
	"publish orders.new", "publish orders.cancel", "publish payments.new",
	"publish $JS.API.STREAM.DELETE.HR", "publish $JS.API.STREAM.MSG.GET.HR",
	"subscribe orders.new", "subscribe hr.pay", "subscribe prices.eu", "subscribe _INBOX.other.1",
}

// A situation is a time from now on, with the user still in their single sign-on groups or not.
type situation struct {
	after      time.Duration
	leftGroups bool
}

// situations has a time before, between and after the expiries that the commands use.
func situations() (all []situation) {
	for _, after := range []time.Duration{0, 90 * time.Minute, 4 * time.Hour, 6 * time.Hour, 1000 * time.Hour} {
		all = append(all, situation{after, false}, situation{after, true})
	}
	return all
}

// An outlook is what a user can do in each situation.
type outlook map[situation][]ability

func (o outlook) now() []ability { return o[situation{}] }

func (o outlook) dependsOnGroups() bool {
	return len(o.now()) > 0 && len(o[situation{leftGroups: true}]) == 0
}

// commandFlags holds the values of each flag of a command. A switch has one empty value.
type commandFlags map[string][]string

func flagsOf(args []string) commandFlags {
	flags := commandFlags{}
	for i, arg := range args {
		if name, isFlag := strings.CutPrefix(arg, "--"); isFlag {
			value := ""
			if i+1 < len(args) && !strings.HasPrefix(args[i+1], "--") {
				value = args[i+1]
			}
			flags[name] = append(flags[name], value)
		}
	}
	return flags
}

func (f commandFlags) has(names ...string) bool {
	return slices.ContainsFunc(names, func(name string) bool { return f[name] != nil })
}

// lastsUntil reports whether --expires, if it is set, is later than the time of s.
func (f commandFlags) lastsUntil(s situation) bool {
	if !f.has("expires") || f["expires"][0] == "never" {
		return true
	}
	if duration, err := time.ParseDuration(f["expires"][0]); err == nil {
		return s.after < duration
	}
	expiry, err := time.Parse(time.RFC3339, f["expires"][0])
	return err == nil && s.after < time.Until(expiry)
}

// matches reports whether one of the patterns of a flag matches subject. The patterns have no wildcard but a final >.
func (f commandFlags) matches(flag, subject string) bool {
	return slices.ContainsFunc(f[flag], func(pattern string) bool {
		prefix, isWildcard := strings.CutSuffix(pattern, ">")
		isForQueues := strings.Contains(pattern, " ")
		return !isForQueues && (pattern == subject || (isWildcard && strings.HasPrefix(subject, prefix)))
	})
}

// namesInAccount reports whether a granting command names a in situation s. before is the user's outlook without it.
func (f commandFlags) namesInAccount(a ability, s situation, before outlook) bool {
	namesPermissions := f.has("full", "read-only", "subscribe-only", "preset", "allow-publish", "allow-subscribe")
	restricts := f.has("deny-publish", "deny-subscribe", "private-inbox", "max-connections") || !f.lastsUntil(situation{after: 1000 * time.Hour})
	direction, subject, _ := strings.Cut(a, " ")

	switch {
	case !f.lastsUntil(s), f.matches("deny-"+direction, subject):
		return false
	case s.leftGroups && before.dependsOnGroups() && !f.has("expires"):
		return false
	case !namesPermissions && !restricts: // a grant without any restriction
		return true
	case f.has("expires") && slices.Contains(before.now(), a): // an expiry prolongs what the user has
		return true
	case a == "connect":
		return namesPermissions || f.has("private-inbox") // the user can receive in that inbox
	}
	return f.listsSubject(direction, subject, len(before.now()) > 0)
}

// listsSubject reports whether the permission flags name one use of a subject.
func (f commandFlags) listsSubject(direction, subject string, hasAccess bool) bool {
	isRead := direction == "publish" && subject == "$JS.API.STREAM.MSG.GET.HR"
	modeAdds := f.has("full") || !hasAccess // for a user with access, these two modes only restrict

	switch {
	case f.matches("allow-"+direction, subject):
		return true
	case slices.Contains(f["preset"], "publish:orders.>") && direction == "publish" && strings.HasPrefix(subject, "orders."):
		return true
	case slices.Contains(f["preset"], "read-stream:*") && isRead:
		return true
	case f.has("read-only"):
		return modeAdds && isRead
	case f.has("subscribe-only"):
		return modeAdds && direction == "subscribe" && !strings.HasPrefix(subject, "_INBOX.")
	}

	isLimited := f.has("allow-"+direction, "preset") || (direction == "subscribe" && f.has("private-inbox"))
	return f.has("full") && !isLimited
}

// namesInRoom reports whether `room add` names a in situation s. before is the user's outlook without it.
func (f commandFlags) namesInRoom(a ability, s situation, before outlook) bool {
	isMember := len(before.now()) > 0
	roleAllows := slices.Contains(before.now(), a) || !isMember // a new member is a writer by default
	if f.has("role") {
		roleAllows = a == "read" || f["role"][0] != "reader"
	}

	// Without --expires, a member's access must end when it would have.
	keepsTerm := !isMember || f.has("expires") || slices.Equal(before[s], before.now())
	return roleAllows && keepsTerm && f.lastsUntil(s)
}
