package api

import (
	"encoding/json"
	"fmt"
	"net/http/httptest"
	"reflect"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/apibody"
	"unibus.internal/services/membership/internal/api/schema"
)

// decode accepts only documents with one possible meaning.
func TestDecode(t *testing.T) {
	s := schema.NewRequestShape(reflect.TypeFor[apibody.CreateInvite]()).Body
	nested := `{"role":"member","rooms":[%s]}`
	for body, ok := range map[string]bool{
		`{"role":"member"}`:                                                                        true,
		" {\n\"role\" : \"member\"\t}\r\n":                                                         true,
		`{"role":"member","handle":"bob","rooms":[]}`:                                              true,
		fmt.Sprintf(nested, `{"room":"ops","role":"reader"}`):                                      true,
		fmt.Sprintf(nested, `{"room":"ops","role":"reader","role":"owner"}`):                       false,
		fmt.Sprintf(nested, `{"room":"ops","role":"reader","Role":"owner"}`):                       false,
		fmt.Sprintf(nested, `{"room":"ops"}`):                                                      false,
		fmt.Sprintf(nested, `[]`):                                                                  false,
		fmt.Sprintf(nested, `null`):                                                                false,
		fmt.Sprintf(nested, strings.Repeat(`{"room":"ops","role":"reader"},`, 500)+`{"room":"a"}`): false,
		`{"role":"member","expires_in_seconds":60}`:                                                true,
		`{"role":"member","expires_in_seconds":59}`:                                                false,
		`{"role":"member","expires_in_seconds":60.0}`:                                              false,
		`{"role":"member","expires_in_seconds":6e1}`:                                               false,
		`{"role":"member","expires_in_seconds":99999999999999999999}`:                              false,
		`{"role":"member","expires_in_seconds":"60"}`:                                              false,
		`{"role":"member","expires_in_seconds":null}`:                                              false,
		`{"role":"member","handle":""}`:                                                            false,
		`{"role":"member","handle":"bob\u0000"}`:                                                   false,
		"{\"role\":\"member\",\"handle\":\"bob\n\"}":                                               false,
		`{"role":"member","handle":"bob\n"}`:                                                       false,
		`{"role":"Member"}`:                                                                        false,
		`{"role":["member"]}`:                                                                      false,
		`{"role":true}`:                                                                            false,
		`{"role":"member","status":"used"}`:                                                        false,
		`{"role":"member","":1}`:                                                                   false,
		`{"role":"member"`:                                                                         false,
		`{"role":"member"}}`:                                                                       false,
		`{"role":"member"} `:                                                                       true,
		`{"role":"member"} 1`:                                                                      false,
		`{"role":"member"}{"role":"admin"}`:                                                        false,
		"\xef\xbb\xbf{\"role\":\"member\"}":                                                        false,
		`{"r\u006fle":"member"}`:                                                                   true, // the same name with a JSON escape
		``:                                                                                         false,
		`null`:                                                                                     false,
		`"member"`:                                                                                 false,
		strings.Repeat("[", 40000):                                                                 false,
	} {
		var in apibody.CreateInvite
		err := schema.DecodeJSON([]byte(body), s, &in)
		if (err == nil) != ok || (err != nil && bus.CodeOf(err) != bus.Invalid) {
			t.Errorf("%.200q: %v, want it taken: %v", body, err, ok)
		}
	}
}

// A response never contains text of the request, which may be a secret in the wrong field.
func TestErrorsDoNotEchoInput(t *testing.T) {
	const secret = "SUAEVILSECRET"
	for _, o := range operations() {
		if o.Shape.Body == nil {
			continue
		}
		for name := range o.Shape.Body.Properties {
			body, err := json.Marshal(map[string]any{name: secret})
			if err != nil {
				t.Fatal(err)
			}
			err = schema.DecodeJSON(body, o.Shape.Body, reflect.New(reflect.TypeFor[any]()).Interface())
			if err != nil && strings.Contains(err.Error(), secret) {
				t.Errorf("%s: %v", o.ID, err)
			}
		}
		err := schema.DecodeJSON([]byte(`{"`+secret+`":1}`), o.Shape.Body, new(any))
		if err == nil || strings.Contains(err.Error(), secret) {
			t.Errorf("%s: %v", o.ID, err)
		}
	}
}

// Where the API says so, null differs from a missing field.
func TestPatchDistinguishesNullFromAbsent(t *testing.T) {
	s := schema.NewRequestShape(reflect.TypeFor[patchUserRequest]()).Body
	for body, want := range map[string][2]bool{
		`{"role":"admin"}`:                      {false, false},
		`{"expires_at":null}`:                   {true, false},
		`{"expires_at":"2030-01-01T00:00:00Z"}`: {true, true},
	} {
		var in patchUserRequest
		if err := schema.DecodeJSON([]byte(body), s, &in); err != nil {
			t.Errorf("%s: %v", body, err)
		}
		if got := [2]bool{in.ExpiresAt.Set, in.ExpiresAt.Value != nil}; got != want {
			t.Errorf("%s: %v, want %v", body, got, want)
		}
	}
	// In UTC this is the year 10000, which no record can hold.
	if err := schema.DecodeJSON([]byte(`{"expires_at":"9999-12-31T23:59:59-01:00"}`), s, new(patchUserRequest)); err == nil {
		t.Error("a time that has no JSON form was taken")
	}
	if err := schema.DecodeJSON([]byte(`{"handle":null}`), s, new(patchUserRequest)); err == nil {
		t.Error("a handle of null was taken")
	}
}

// FuzzDecode passes any bytes as the body of every operation. If decode accepts
// them, every field of the result was in the document once, under exactly its
// name.
func FuzzDecode(f *testing.F) {
	var bodies []*schema.Schema
	for _, o := range operations() {
		if o.Shape.Body == nil {
			continue
		}
		example, err := json.Marshal(o.Body)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(len(bodies), example)
		bodies = append(bodies, o.Shape.Body)
	}
	f.Add(0, []byte(`{"n":1,"N":2}`))
	f.Add(0, []byte(`{"a":{"a":{"a":{"a":{"a":{"a":{"a":{"a":{"a":1}}}}}}}}}`))
	f.Fuzz(func(t *testing.T, which int, body []byte) {
		s := bodies[uint(which)%uint(len(bodies))]
		var got map[string]any
		if err := schema.DecodeJSON(body, s, &got); err != nil {
			if bus.CodeOf(err) != bus.Invalid {
				t.Errorf("%q: %v", body, err)
			}
			return
		}
		for name := range got {
			if s.Properties[name] == nil {
				t.Errorf("%q: took %q", body, name)
			}
		}
		for _, name := range s.Required {
			if _, ok := got[name]; !ok {
				t.Errorf("%q: took it without %s", body, name)
			}
		}
	})
}

// The query is checked as strictly as the body.
func TestQuery(t *testing.T) {
	s := schema.NewRequestShape(reflect.TypeFor[listUsersQuery]())
	for query, want := range map[string]*listUsersQuery{
		"":           {Limit: 100},
		"?limit=500": {Limit: 500},
		"?limit=7&status=active&role=admin&after=x": {Limit: 7, After: "x", Status: bus.Active, Role: bus.Admin},
		"?limit=0": nil, "?limit=501": nil, "?limit=07x": nil, "?limit=": nil, "?limit=1&limit=1": nil, "?limit=%31": {Limit: 1},
		"?status=": nil, "?status=gone": nil, "?Limit=1": nil, "?limit=1;after=x": nil, "?x=%zz": nil, "?other=1": nil,
	} {
		var in listUsersQuery
		err := s.Bind(httptest.NewRequest("GET", "/v1/users"+query, nil), nil, &in)
		if (err == nil) != (want != nil) || (want != nil && in != *want) {
			t.Errorf("%s: %+v %v, want %+v", query, in, err, want)
		}
	}
}
