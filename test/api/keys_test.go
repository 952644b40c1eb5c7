package api

import (
	"bytes"
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/seal"
	"unibus.internal/test/openapi"
	"unibus.internal/test/team"
)

// rosterEntry returns the entry of a person in a member list, with their first key.
func rosterEntry(t testing.TB, p *team.Person, role bus.RoomRole) seal.Member {
	_, public := p.SealKey(t, 1)
	return seal.Member{User: p.Key(), Role: role, N: 1, Key: seal.HashOf(public.Public)}
}

// buildEpoch returns the member list that follows before, its key, and the body of the
// request that creates the epoch. before is nil for the first epoch.
func buildEpoch(t testing.TB, signer *team.Person, room bus.RoomID, before *seal.Roster, people map[*team.Person]bus.RoomRole) (*seal.Roster, seal.Key, jsonObject) {
	t.Helper()
	k, err := seal.NewKey(rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	r := seal.Roster{Room: room, Epoch: 1, CreatedAt: time.Now()}
	if before != nil {
		r.Epoch, r.Previous = before.Epoch+1, before.Hash()
	}
	r.Commitment = k.Commitment(room, r.Epoch)
	who := map[bus.UserKey]*team.Person{}
	for p, role := range people {
		r.Members = append(r.Members, rosterEntry(t, p, role))
		who[p.Key()] = p
	}
	signed, err := r.Sign(signer)
	if err != nil {
		t.Fatal(err)
	}
	var envelopes [][]byte
	for _, m := range signed.Members {
		_, public := who[m.User].SealKey(t, 1)
		e, err := seal.SealEnvelope(signer, signed, k, m.User, public)
		if err != nil {
			t.Fatal(err)
		}
		envelopes = append(envelopes, e)
	}
	return signed, k, jsonObject{"roster": base64.StdEncoding.EncodeToString(signed.Bytes()), "envelopes": envelopes}
}

// largeBodies checks that the route for epochs accepts larger bodies than other
// routes, but only from owners, and only as they were signed.
func (a *apiWorld) largeBodies(t *testing.T, p *team.Person, path string, body jsonObject) {
	t.Helper()
	raw, err := json.Marshal(body)
	if err != nil {
		t.Fatal(err)
	}
	padded := func(size int) []byte { return append(bytes.Repeat([]byte(" "), size-len(raw)), raw...) }
	for what, c := range map[string]struct {
		by   *team.Person
		body []byte
		edit func(*http.Request)
		want int
	}{
		"more than fits": {p, padded(5 << 20), nil, http.StatusRequestEntityTooLarge},
		"by nobody":      {team.NewPerson(t, "nobody"), padded(1 << 20), nil, http.StatusUnauthorized},
		"by a stranger":  {a.Bob, padded(1 << 20), nil, http.StatusNotFound},
		"another than signed": {p, padded(1 << 20), func(r *http.Request) {
			r.GetBody = func() (io.ReadCloser, error) {
				other := padded(1 << 20)
				other[0] = '\n'
				return io.NopCloser(bytes.NewReader(other)), nil
			}
		}, http.StatusUnauthorized},
	} {
		r, err := a.API(1, c.by).Send(t.Context(), team.Request{Method: "POST", Path: path, Body: c.body, Edit: c.edit, Stream: true})
		if err != nil || r.Status != c.want {
			t.Errorf("%s: %v %v, want %d", what, r, err, c.want)
		}
	}
	// Other routes refuse such a body.
	r, err := a.API(1, p).Send(t.Context(), team.Request{Method: "POST", Path: "/v1/rooms", Body: padded(70 << 10), Stream: true})
	if err == nil && r.Status != http.StatusRequestEntityTooLarge {
		t.Errorf("a large body for a plain route: %v", r)
	}
}

// The service accepts a new epoch of an encrypted room only if its member list is
// valid and matches the records. If two owners create the same epoch, one of them
// succeeds. The service reports when a room needs another key.
func (a *apiWorld) testEpochNeedsValidRoster(t *testing.T) {
	const room = "/v1/rooms/vault"
	type answer struct{ Keys bus.RoomKeys }
	alice, bob := a.Add(t, "seal-alice"), a.Add(t, "seal-bob")
	carol, dave := a.Add(t, "seal-carol"), a.Add(t, "seal-dave")
	as := func(p *team.Person) *openapi.Client { return a.As(p) }
	as(alice).Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": "vault", "encrypted": true})
	as(alice).Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": "glass"})
	for p, role := range map[*team.Person]string{bob: "owner", carol: "reader"} {
		as(alice).MustChange(t, "PUT", room+"/members/"+p.Name, jsonObject{"role": role})
		as(p).MustChange(t, "POST", room+"/accept", nil)
	}
	for _, p := range []*team.Person{alice, bob, carol, dave} {
		if p != carol {
			_, k := p.SealKey(t, 1)
			as(p).MustChange(t, "PUT", "/v1/me/encryption-key", k)
		}
	}
	look := func(p *team.Person, after int) bus.RoomKeys {
		t.Helper()
		var out answer
		as(p).Want(t, 200, "GET", fmt.Sprintf("%s/keys?after=%d", room, after), nil).Decode(t, &out)
		return out.Keys
	}
	why := func(want ...bus.RekeyCause) {
		t.Helper()
		k := look(alice, 0)
		var got []bus.RekeyCause
		for _, r := range k.Why {
			got = append(got, r.Why)
		}
		if fmt.Sprint(got) != fmt.Sprint(want) || k.RekeyRequired != (len(want) > 0) {
			t.Fatalf("another key is needed because of %v (%v), want %v", got, k.RekeyRequired, want)
		}
	}
	why(bus.RekeyFirst)

	r1, k1, first := buildEpoch(t, alice, "vault", nil, map[*team.Person]bus.RoomRole{alice: bus.Owner, bob: bus.Owner})
	_, _, byBob := buildEpoch(t, bob, "vault", nil, map[*team.Person]bus.RoomRole{alice: bus.Owner, bob: bus.Owner})
	_, _, ghost := buildEpoch(t, alice, "vault", nil, map[*team.Person]bus.RoomRole{alice: bus.Owner, dave: bus.Reader})
	_, _, keyless := buildEpoch(t, alice, "vault", nil, map[*team.Person]bus.RoomRole{alice: bus.Owner, carol: bus.Reader})
	as(bob).Want(t, 403, "POST", room+"/epochs", byBob) // not the creator
	as(bob).Want(t, 403, "POST", room+"/epochs", first) // signed by alice
	as(alice).Want(t, 409, "POST", room+"/epochs", ghost)
	as(alice).Want(t, 409, "POST", room+"/epochs", keyless)
	as(alice).Want(t, 400, "POST", room+"/epochs", jsonObject{"roster": first["roster"], "envelopes": [][]byte{}})
	as(alice).Want(t, 400, "POST", room+"/epochs", jsonObject{"roster": first["roster"], "envelopes": ghost["envelopes"]})
	as(alice).Want(t, 400, "POST", "/v1/rooms/glass/epochs", first)
	as(alice).Want(t, 409, "GET", "/v1/rooms/glass/keys", nil)
	as(carol).Want(t, 403, "POST", room+"/epochs", first)
	as(dave).Want(t, 404, "POST", room+"/epochs", first)
	as(dave).Want(t, 404, "GET", room+"/keys", nil)
	as(dave).Want(t, 404, "GET", room+"/encryption-keys", nil)
	a.AdminClient.Want(t, 403, "POST", room+"/epochs", first)
	why(bus.RekeyFirst)
	a.largeBodies(t, alice, room+"/epochs", first)

	if c := as(alice).MustChange(t, "POST", room+"/epochs", first); c.Already {
		t.Errorf("%+v", c)
	}
	if c := as(alice).MustChange(t, "POST", room+"/epochs", first); !c.Already {
		t.Errorf("%+v", c)
	}
	why()
	k := look(bob, 0)
	if len(k.Waiting) != 1 || k.Waiting[0].User != carol.Key() || k.Waiting[0].Key {
		t.Fatalf("carol does not wait: %+v", k)
	}
	private, _ := bob.SealKey(t, 1)
	if got, err := seal.OpenEnvelope(k.Epochs[0].Envelope, private, r1, r1); err != nil || got != k1 {
		t.Fatalf("bob's envelope: %v", err)
	}
	if k := look(carol, 0); k.Epochs[0].Envelope != nil {
		t.Fatal("carol was given an envelope")
	}

	// Carol publishes a key and is in the next epoch. A rival of this epoch is
	// refused.
	_, ck := carol.SealKey(t, 1)
	as(carol).MustChange(t, "PUT", "/v1/me/encryption-key", ck)
	var members struct{ Members []bus.MemberKey }
	as(carol).Want(t, 200, "GET", room+"/encryption-keys", nil).Decode(t, &members)
	if len(members.Members) != 3 {
		t.Fatalf("%+v", members)
	}
	all := map[*team.Person]bus.RoomRole{alice: bus.Owner, bob: bus.Owner, carol: bus.Reader}
	r2, _, second := buildEpoch(t, bob, "vault", r1, all)
	_, _, rival := buildEpoch(t, alice, "vault", r1, all)
	_, _, above := buildEpoch(t, alice, "vault", r1, map[*team.Person]bus.RoomRole{alice: bus.Owner, carol: bus.Writer})
	as(alice).Want(t, 409, "POST", room+"/epochs", above) // carol is no writer
	as(bob).MustChange(t, "POST", room+"/epochs", second)
	as(alice).Want(t, 409, "POST", room+"/epochs", rival)
	as(alice).Want(t, 409, "POST", room+"/epochs", first)
	why()

	// Carol can read earlier messages only if an owner grants her the key of that
	// time.
	_, public := carol.SealKey(t, 1)
	grant, err := seal.SealEnvelope(bob, r1, k1, carol.Key(), public)
	if err != nil {
		t.Fatal(err)
	}
	granted := jsonObject{"envelopes": []jsonObject{{"epoch": 1, "envelope": grant}}}
	as(alice).Want(t, 400, "PUT", room+"/keys/seal-carol", granted) // signed by bob
	as(carol).Want(t, 403, "PUT", room+"/keys/seal-carol", granted)
	as(bob).Want(t, 404, "PUT", room+"/keys/seal-carol", jsonObject{"envelopes": []jsonObject{{"epoch": 9, "envelope": grant}}})
	as(bob).Want(t, 409, "PUT", room+"/keys/seal-carol", jsonObject{"envelopes": []jsonObject{{"epoch": 2, "envelope": grant}}})
	as(bob).MustChange(t, "PUT", room+"/keys/seal-carol", granted)
	cp, _ := carol.SealKey(t, 1)
	k = look(carol, 0)
	if got, err := seal.OpenEnvelope(k.Epochs[0].Envelope, cp, r1, r2); err != nil || got != k1 {
		t.Fatalf("carol's grant: %v", err)
	}
	if k := look(carol, 1); len(k.Epochs) != 1 || k.Epochs[0].Epoch != 2 {
		t.Fatalf("after=1: %+v", k.Epochs)
	}

	// Another key is needed whenever a member departs or returns.
	a.AdminClient.MustChange(t, "POST", "/v1/users/seal-bob/suspend", nil)
	why(bus.RekeyDeparted)
	a.AdminClient.MustChange(t, "POST", "/v1/users/seal-bob/resume", nil)
	why(bus.RekeyReturned)
	_, k2 := carol.SealKey(t, 2)
	as(carol).MustChange(t, "PUT", "/v1/me/encryption-key", k2)
	as(alice).MustChange(t, "PUT", room+"/members/seal-bob", jsonObject{"role": "writer"})
	got := look(alice, 0)
	if len(got.Why) != 2 {
		t.Fatalf("%+v", got.Why)
	}
	as(carol).MustChange(t, "DELETE", room+"/members/seal-carol", nil)
	a.AdminClient.MustChange(t, "POST", "/v1/users/seal-bob/revoke", nil)
	why(bus.RekeyDeparted, bus.RekeyDeparted)
	_, _, third := buildEpoch(t, alice, "vault", r2, map[*team.Person]bus.RoomRole{alice: bus.Owner})
	as(alice).MustChange(t, "POST", room+"/epochs", third)
	why()
	if as(carol).Want(t, 404, "GET", room+"/keys", nil); len(look(alice, 2).Epochs) != 1 {
		t.Fatal("the third epoch is not there")
	}
}
