package api

import (
	"net/http"
	"reflect"
	"slices"
	"sync"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/apibody"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/control/ssorule"
)

// This file protects application account permissions from older clients, which don't know extended permissions such as
// presets. Such a client could misread or drop them: without its presets a grant has no allow list, and so would read
// as allowing everything.

// rightsSupport says which account permissions a client understands, according to its protocol.FeaturesHeader.
type rightsSupport struct {
	knowsRights     bool // protocol.RightsFeature
	knowsReadStream bool // protocol.ReadStreamFeature
	knowsOwners     bool // protocol.OwnersFeature
}

func rightsSupportOf(h http.Header) rightsSupport {
	return rightsSupport{
		knowsRights: hasFeature(h, protocol.RightsFeature), knowsReadStream: hasFeature(h, protocol.ReadStreamFeature),
		knowsOwners: hasFeature(h, protocol.OwnersFeature),
	}
}

// understands reports whether the client knows every permission feature that r uses.
func (s rightsSupport) understands(r bus.AccountRights) bool {
	if record.NeedsLevel13(r) && !s.knowsOwners {
		return false
	}
	if !s.knowsRights {
		return !r.IsExtended()
	}
	return s.knowsReadStream || !r.HasReadStreamPreset()
}

// maskUnknownRights returns a copy of response in which every bus.AccountRights that the client doesn't understand has
// the mode bus.AccountExtended, so that the client can't misread it. The values are found by reflection, so that no
// route can be forgotten. response itself is not modified, because it may share memory with the in-memory access
// records.
func (s rightsSupport) maskUnknownRights(response any) any {
	v := reflect.ValueOf(response)
	if (s.knowsRights && s.knowsReadStream && s.knowsOwners) || !s.hasUnknownRights(v) { // the client understands everything, or there is nothing to mask
		return response
	}

	masked := reflect.New(v.Type()).Elem()
	masked.Set(v)
	s.maskInPlace(masked)
	return masked.Interface()
}

// hasUnknownRights reports whether v is, or contains at any depth, a bus.AccountRights that the client doesn't
// understand.
func (s rightsSupport) hasUnknownRights(v reflect.Value) bool {
	if !v.IsValid() || !canHoldRights(v.Type()) {
		return false
	}
	if v.Type() == reflect.TypeFor[bus.AccountRights]() {
		rights, _ := reflect.TypeAssert[bus.AccountRights](v)
		return !s.understands(rights)
	}
	return slices.ContainsFunc(childValues(v), s.hasUnknownRights)
}

// canHoldRightsCache caches the results of canHoldRights, by reflect.Type.
var canHoldRightsCache sync.Map

// canHoldRights reports whether a value of type t can contain bus.AccountRights. Most responses cannot, and so are not searched.
func canHoldRights(t reflect.Type) bool {
	cached, isCached := canHoldRightsCache.Load(t)
	if !isCached {
		cached = typeContainsRights(t, map[reflect.Type]bool{})
		canHoldRightsCache.Store(t, cached)
	}
	canHold, _ := cached.(bool)
	return canHold
}

// typeContainsRights reports whether t is bus.AccountRights, or contains it through pointers, slices or struct fields.
// visited holds the types searched so far, which stops the recursion in a type that contains itself.
func typeContainsRights(t reflect.Type, visited map[reflect.Type]bool) bool {
	if visited[t] {
		return false
	}
	visited[t] = true

	switch kind := t.Kind(); {
	case t == reflect.TypeFor[bus.AccountRights]():
		return true
	case kind == reflect.Pointer, kind == reflect.Slice:
		return typeContainsRights(t.Elem(), visited)
	case kind == reflect.Struct:
		for field := range t.Fields() {
			if typeContainsRights(field.Type, visited) {
				return true
			}
		}
	}
	return false
}

// maskInPlace sets the mode of every bus.AccountRights in v that the client doesn't understand to bus.AccountExtended,
// a placeholder that keeps an old client from misreading the permissions. v must be settable. Data that v refers to may
// be shared, so pointers and slices are replaced with copies before anything behind them is changed.
func (s rightsSupport) maskInPlace(v reflect.Value) {
	switch {
	case !s.hasUnknownRights(v):
		return
	case v.Type() == reflect.TypeFor[bus.AccountRights]():
		rights, _ := reflect.TypeAssert[bus.AccountRights](v)
		v.Set(reflect.ValueOf(maskedRights(rights)))
		return
	case v.Kind() == reflect.Pointer:
		clone := reflect.New(v.Type().Elem())
		clone.Elem().Set(v.Elem())
		v.Set(clone)
	case v.Kind() == reflect.Slice:
		v.Set(reflect.AppendSlice(reflect.MakeSlice(v.Type(), 0, v.Len()), v)) // clones the slice
	}

	for _, part := range childValues(v) {
		s.maskInPlace(part)
	}
}

// maskedRights returns what a client sees of permissions that it doesn't understand. Subscribe-only access keeps the
// mode with which it was requested, because sending that back changes nothing.
func maskedRights(rights bus.AccountRights) bus.AccountRights {
	if rights.IsSubscribeOnly() {
		return bus.AccountRights{Mode: bus.AccountSubscribeOnly}
	}
	rights.Mode = bus.AccountExtended
	return rights
}

// canRead reports whether the client sees r as it is, or as the equivalent mode subscribe-only.
func (s rightsSupport) canRead(r bus.AccountRights) bool {
	return s.understands(r) || r.IsSubscribeOnly()
}

// childValues returns the values directly inside v that JSON encodes: a pointer's target, a slice's elements or a
// struct's fields. Byte slices are skipped, because they can't contain a struct. API responses have no maps or
// interfaces.
func childValues(v reflect.Value) (children []reflect.Value) {
	switch kind := v.Kind(); {
	case kind == reflect.Pointer && !v.IsNil():
		return []reflect.Value{v.Elem()}
	case kind == reflect.Slice && v.Type().Elem().Kind() != reflect.Uint8:
		for i := range v.Len() {
			children = append(children, v.Index(i))
		}
	case kind == reflect.Struct:
		for i := range v.NumField() {
			if f := v.Type().Field(i); f.IsExported() || f.Anonymous {
				children = append(children, v.Field(i))
			}
		}
	}
	return children
}

// checkRightsNotDropped returns an error if an older client is about to replace current permissions that it can't read
// with plain subject patterns, which would silently drop them. The other modes, such as full access, state the whole
// result explicitly, so they may replace anything. holder names the user or group in the error.
func (c *caller) checkRightsNotDropped(holder string, current, next bus.AccountRights) error {
	if c.canRead(current) || next.Mode != bus.AccountPatterns || !c.understands(next) {
		return nil
	}
	return clientTooOldError(holder, current)
}

// clientTooOldError returns the error for a client that would drop holder's current permissions because it can't read
// them.
func clientTooOldError(holder string, current bus.AccountRights) error {
	features := protocol.RightsFeature
	if current.HasReadStreamPreset() {
		features += "," + protocol.ReadStreamFeature
	}
	if record.NeedsLevel13(current) {
		features += "," + protocol.OwnersFeature
	}
	return bus.E(bus.Conflict, "this client is too old for the grant of %s, and would drop these permissions: %s", holder, current).
		WithHint("upgrade the client; if you wrote your own HTTP client, send the header %s: %s", protocol.FeaturesHeader, features)
}

// checkGrantNotDropped returns an error if a grant request from an older client would drop permissions that the client
// can't read.
func (c *caller) checkGrantNotDropped(in *grantRequest) error {
	u, _, err := c.state.Find(string(in.User))
	if isKnown := err == nil; !isKnown { // the grant itself reports an unknown user
		return nil
	}
	return c.checkUserGrantNotDropped(u, in)
}

// dropsScheduledGrants reports whether a request that sets permissions may discard scheduled grants by accident. One that
// sets the expiry normally discards them. Two cases are harmless:
//
//   - A temporary change keeps them.
//   - A request such as "full access, no expiry" discards them too, but states the whole result. With a list of subject
//     patterns, the client may only be sending back what it could read.
func dropsScheduledGrants(in apibody.Grant) bool {
	statesWholeResult := in.ExpiresAt.Value == nil && in.Rights.Mode != bus.AccountPatterns
	return in.ExpiresAt.Set && !in.Temporary && !statesWholeResult
}

// checkUserGrantNotDropped protects u's grant for an application account from an outdated client. Such a client can't
// read newer kinds of permission, so it could overwrite them without its user ever seeing them. The function returns an
// error if the request would do that, to the current grant or to one that is scheduled for later.
func (c *caller) checkUserGrantNotDropped(u record.User, in *grantRequest) error {
	if in.Rights == nil {
		return nil
	}

	if dropsScheduledGrants(in.Grant) {
		for _, period := range u.GrantPeriods(in.Account, c.state.Now) {
			// A grant that comes from a single sign-on group isn't the user's own.
			isOwnScheduled := period.From.After(c.state.Now) && !period.IsByGroup()
			if isOwnScheduled && !c.canRead(period.AccountRights) {
				return clientTooOldError(string(u.Handle), period.AccountRights)
			}
		}
	}

	if in.Amend { // amending keeps the rest of the current permissions
		return nil
	}
	current, _ := u.GrantFor(in.Account, c.state.Now)
	return c.checkRightsNotDropped(string(u.Handle), current.AccountRights, *in.Rights)
}

// checkGroupRightsNotDropped returns an error if saving the single sign-on settings next would silently drop a group's
// permissions in an application account, because the caller's client is too old to read them.
func (c *caller) checkGroupRightsNotDropped(next bus.SSOSettings) error {
	stored, _ := access.SSO(c.state)
	for _, group := range next.Groups {
		for _, current := range ssorule.AccountsOf(stored.SSOSettings, []string{group.Group}) {
			i := slices.IndexFunc(group.Accounts, func(requested bus.AccountAccess) bool { return requested.Account == current.Account })
			if i < 0 { // the account is removed from the group altogether
				continue
			}
			if err := c.checkRightsNotDropped("group "+group.Group, current.AccountRights, group.Accounts[i].AccountRights); err != nil {
				return err
			}
		}
	}
	return nil
}
