package api

import (
	"net/http"
	"reflect"
	"slices"
	"sync"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
)

// This file keeps an older client from misreading presets, responses and the like, and from dropping them. Without its presets a
// grant has no allow list, and so would read as allowing everything.

// rightsSupport says which account permissions a client understands, according to its bus.FeaturesHeader.
type rightsSupport struct {
	knowsRights     bool // bus.RightsFeature
	knowsReadStream bool // bus.ReadStreamFeature
}

func rightsSupportOf(h http.Header) rightsSupport {
	return rightsSupport{hasFeature(h, bus.RightsFeature), hasFeature(h, bus.ReadStreamFeature)}
}

func (s rightsSupport) understands(r bus.AccountRights) bool {
	if !s.knowsRights {
		return !r.IsExtended()
	}
	return s.knowsReadStream || !r.HasReadStreamPreset()
}

// maskUnknownRights returns a response in which all rights that the client doesn't understand have the mode bus.AccountExtended. It
// finds them by their type, so that no route can be forgotten. It does not modify response, which may share memory with the view.
func (s rightsSupport) maskUnknownRights(response any) any {
	v := reflect.ValueOf(response)
	if (s.knowsRights && s.knowsReadStream) || !s.hasUnknownRights(v) {
		return response
	}
	masked := reflect.New(v.Type()).Elem()
	masked.Set(v)
	s.maskInPlace(masked)
	return masked.Interface()
}

func (s rightsSupport) hasUnknownRights(v reflect.Value) bool {
	if !v.IsValid() || !canHoldRights(v.Type()) {
		return false
	}
	if v.Type() == reflect.TypeFor[bus.AccountRights]() {
		rights, _ := reflect.TypeAssert[bus.AccountRights](v)
		return !s.understands(rights)
	}
	return slices.ContainsFunc(partsOf(v), s.hasUnknownRights)
}

// holdsRights caches the results of canHoldRights, by reflect.Type.
var holdsRights sync.Map

// canHoldRights reports whether a value of type t can contain bus.AccountRights. Most responses cannot, and so are not searched.
func canHoldRights(t reflect.Type) bool {
	cached, isCached := holdsRights.Load(t)
	if !isCached {
		cached = reachesRights(t, map[reflect.Type]bool{})
		holdsRights.Store(t, cached)
	}
	canHold, _ := cached.(bool)
	return canHold
}

// reachesRights searches t and the types of its parts. visited ends the search in a type that contains itself.
func reachesRights(t reflect.Type, visited map[reflect.Type]bool) bool {
	if visited[t] {
		return false
	}
	visited[t] = true
	switch kind := t.Kind(); {
	case t == reflect.TypeFor[bus.AccountRights]():
		return true
	case kind == reflect.Pointer, kind == reflect.Slice:
		return reachesRights(t.Elem(), visited)
	case kind == reflect.Struct:
		for field := range t.Fields() {
			if reachesRights(field.Type, visited) {
				return true
			}
		}
	}
	return false
}

// maskInPlace changes v itself, but only copies of what v points to.
func (s rightsSupport) maskInPlace(v reflect.Value) {
	switch {
	case !s.hasUnknownRights(v):
		return
	case v.Type() == reflect.TypeFor[bus.AccountRights]():
		v.FieldByName("Mode").SetString(string(bus.AccountExtended))
		return
	case v.Kind() == reflect.Pointer:
		target := reflect.New(v.Type().Elem())
		target.Elem().Set(v.Elem())
		v.Set(target)
	case v.Kind() == reflect.Slice:
		v.Set(reflect.AppendSlice(reflect.MakeSlice(v.Type(), 0, v.Len()), v))
	}
	for _, part := range partsOf(v) {
		s.maskInPlace(part)
	}
}

// partsOf returns the values in v that JSON encodes and that may contain a struct. A response has no maps or interfaces.
func partsOf(v reflect.Value) (parts []reflect.Value) {
	switch kind := v.Kind(); {
	case kind == reflect.Pointer && !v.IsNil():
		return []reflect.Value{v.Elem()}
	case kind == reflect.Slice && v.Type().Elem().Kind() != reflect.Uint8:
		for i := range v.Len() {
			parts = append(parts, v.Index(i))
		}
	case kind == reflect.Struct:
		for i := range v.NumField() {
			if f := v.Type().Field(i); f.IsExported() || f.Anonymous {
				parts = append(parts, v.Field(i))
			}
		}
	}
	return parts
}

// checkKeepsRights returns an error if the caller's client would put plain patterns in the place of rights that it cannot read.
// Other modes say all that results, and may replace them.
func (c *caller) checkKeepsRights(holder string, have, next bus.AccountRights) error {
	if c.understands(have) || next.Mode != bus.AccountPatterns || !c.understands(next) {
		return nil
	}
	return unreadRightsError(holder, have)
}

func unreadRightsError(holder string, have bus.AccountRights) error {
	features := bus.RightsFeature
	if have.HasReadStreamPreset() {
		features += "," + bus.ReadStreamFeature
	}
	return bus.E(bus.Conflict, "this client is too old for the grant of %s, and would drop these permissions: %s", holder, have).
		WithHint("upgrade the client; if you wrote your own HTTP client, send the header %s: %s", bus.FeaturesHeader, features)
}

// checkKeepsGrant is checkKeepsRights for a user's grant, and for those that follow it.
func (c *caller) checkKeepsGrant(in *grantRequest) error {
	u, _, err := c.state.Find(string(in.User))
	if isKnown := err == nil; !isKnown { // the change itself reports that
		return nil
	}
	return c.checkKeepsGrantOf(u, in)
}

func (c *caller) checkKeepsGrantOf(u bus.User, in *grantRequest) error {
	if in.Rights == nil {
		return nil
	}
	isForGood := in.ExpiresAt.value == nil && in.Rights.Mode != bus.AccountPatterns // the request says all that results
	dropsLater := in.ExpiresAt.set && !in.Temporary && !isForGood
	for _, p := range u.GrantPeriods(in.Account, c.state.Now) {
		if dropsLater && p.From.After(c.state.Now) && !p.IsByGroup() && !c.understands(p.AccountRights) {
			return unreadRightsError(string(u.Handle), p.AccountRights)
		}
	}
	if in.Amend {
		return nil
	}
	have, _ := u.GrantFor(in.Account, c.state.Now)
	return c.checkKeepsRights(string(u.Handle), have.AccountRights, *in.Rights)
}

// checkKeepsGroups is checkKeepsRights for the accounts of the groups in next.
func (c *caller) checkKeepsGroups(next bus.SSOSettings) error {
	stored, _ := access.SSO(c.state)
	for _, g := range next.Groups {
		for _, have := range stored.AccountsOf([]string{g.Group}) {
			i := slices.IndexFunc(g.Accounts, func(given bus.AccountAccess) bool { return given.Account == have.Account })
			if i < 0 {
				continue
			}
			if err := c.checkKeepsRights("group "+g.Group, have.AccountRights, g.Accounts[i].AccountRights); err != nil {
				return err
			}
		}
	}
	return nil
}
