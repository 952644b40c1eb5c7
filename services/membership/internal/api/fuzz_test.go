package api

import (
	"bytes"
	"context"
	"encoding/json"
	"net/http/httptest"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/go-chi/chi/v5"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/apibody"
)

// fuzzInputs returns the input structs of some operations, which together have
// every kind of parameter and body.
func fuzzInputs() map[string]func() any {
	return map[string]func() any{
		"listUsers": func() any { return new(listUsersQuery) }, "changeUser": func() any { return new(patchUserRequest) },
		"listRooms": func() any { return new(listRoomsQuery) }, "changeRoom": func() any { return new(patchRoomRequest) },
		"listMembers": func() any { return new(listMembersQuery) }, "setMember": func() any { return new(setMemberRequest) },
		"listAudit": func() any { return new(auditQuery) }, "createInvite": func() any { return new(createInviteRequest) },
		"setEncryptionKey": func() any { return new(encryptionKeyRequest) }, "withdrawInvite": func() any { return new(withdrawInviteRequest) },
	}
}

// FuzzBind passes any path, query, headers and body to bind. If bind accepts
// them, each value matches its schema and was sent once, under its documented
// name. And it can be written as JSON again; otherwise a change could fail
// halfway.
func FuzzBind(f *testing.F) {
	type target struct {
		operation
		input func() any
	}
	var targets []target
	inputs := fuzzInputs()
	for _, o := range operations() {
		if inputs[o.ID] == nil {
			continue
		}
		var body []byte
		if o.Shape.Body != nil {
			var err error
			if body, err = json.Marshal(o.Body); err != nil {
				f.Fatal(err)
			}
		}
		for _, query := range []string{
			"", "limit=7&after=x&status=active&role=admin", "limit=1&limit=2", "all=true",
			"all=TRUE", "since=9999-12-31T23:59:59-23:59&action=user.add", "limit=%30", "%zz", "a;b",
		} {
			f.Add(len(targets), "alice", query, `"12"`, "application/json", body)
		}
		targets = append(targets, target{o, inputs[o.ID]})
	}
	if len(targets) != len(inputs) {
		f.Fatalf("%d operations of %d", len(targets), len(inputs))
	}
	for i, o := range targets {
		if o.ID == "changeUser" {
			f.Add(i, "alice", "", "*", "application/json; charset=utf-8", []byte(`{"expires_at":"9999-12-31T23:59:59-23:59"}`))
		}
	}
	f.Fuzz(func(t *testing.T, which int, name, query, tag, kind string, body []byte) {
		o := targets[uint(which)%uint(len(targets))]
		r := httptest.NewRequest(o.Method, "/", bytes.NewReader(body))
		r.URL.RawQuery = query
		r.Header["If-Match"], r.Header["Content-Type"] = []string{tag}, []string{kind}
		rc := chi.NewRouteContext()
		for _, p := range o.Shape.Params {
			if p.Location == "path" {
				rc.URLParams.Add(p.Name, name)
			}
		}
		r = r.WithContext(context.WithValue(r.Context(), chi.RouteCtxKey, rc))
		in := o.input()
		if err := o.Shape.Bind(r, body, in); err != nil {
			if bus.CodeOf(err) != bus.Invalid {
				t.Errorf("%s: %v", o.ID, err)
			}
			for _, sent := range []string{name, query, tag, kind} {
				// A shorter text could be in the error by chance.
				if len(sent) > 24 && strings.Contains(err.Error(), sent) {
					t.Errorf("%s: repeats what was sent: %v", o.ID, err)
				}
			}
			return
		}
		raw, err := json.Marshal(in)
		if err != nil {
			t.Fatalf("%s took what cannot be written: %v", o.ID, err)
		}
		for _, at := range timesIn(reflect.ValueOf(in)) {
			if y := at.UTC().Year(); !at.IsZero() && (y < 1970 || y > 9999) {
				t.Errorf("%s took the year %d: %s", o.ID, y, raw)
			}
		}
		for given, values := range r.URL.Query() {
			documented := false
			for _, p := range o.Shape.Params {
				documented = documented || (p.Location == "query" && p.Name == given)
			}
			if !documented || len(values) != 1 {
				t.Errorf("%s took %q of %q", o.ID, given, query)
			}
		}
		for _, p := range o.Shape.Params {
			text, given := name, true
			switch p.Location {
			case "header":
				text = tag
			case "query":
				text, given = r.URL.Query().Get(p.Name), r.URL.Query().Has(p.Name)
			}
			if given && p.Schema.Pattern != "" && !regexp.MustCompile(p.Schema.Pattern).MatchString(text) {
				t.Errorf("%s took %s = %q", o.ID, p.Name, text)
			}
		}
	})
}

// timesIn returns all times in a value, at any depth.
func timesIn(v reflect.Value) (all []time.Time) {
	if v.IsValid() && v.Type() == reflect.TypeFor[time.Time]() {
		return []time.Time{v.Interface().(time.Time)}
	}
	switch v.Kind() {
	case reflect.Pointer:
		return timesIn(v.Elem())
	case reflect.Struct:
		if v.Type() == reflect.TypeFor[apibody.PatchTime]() {
			return timesIn(reflect.ValueOf(v.Addr().Interface().(*apibody.PatchTime).Value))
		}
		for _, field := range v.Fields() {
			all = append(all, timesIn(field)...)
		}
	}
	return all
}
