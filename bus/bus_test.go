package bus_test

import (
	"bytes"
	"encoding/hex"
	"errors"
	"math/rand/v2"
	"strings"
	"testing"

	"filippo.io/edwards25519"
	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/nkey"
	"unibus.internal/bus/internal/nkey/nkeytest"
)

// lowOrderPoints lists all encodings of the points of order 1, 2, 4 and 8, canonical and
// not. Anybody can sign for these points without a private key.
var lowOrderPoints = []string{
	"0100000000000000000000000000000000000000000000000000000000000000",
	"ecffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",
	"0000000000000000000000000000000000000000000000000000000000000000",
	"0000000000000000000000000000000000000000000000000000000000000080",
	"c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac037a",
	"c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac03fa",
	"26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc05",
	"26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc85",
	"0100000000000000000000000000000000000000000000000000000000000080",
	"ecffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff",
	"edffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",
	"edffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff",
	"eeffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",
	"eeffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff",
}

func TestLowOrderKeysAreRejected(t *testing.T) {
	for _, h := range lowOrderPoints {
		if _, err := bus.ParseUserKey(h); bus.CodeOf(err) != bus.Invalid {
			t.Errorf("%s: %v, want invalid", h, err)
		}
		raw, _ := hex.DecodeString(h)
		n := nkey.EncodePublic(nkeys.PrefixByteUser, raw)
		if _, err := bus.ParseUserKey(n); bus.CodeOf(err) != bus.Invalid {
			t.Errorf("%s as nkey: %v, want invalid", h, err)
		}
	}
}

func TestProgramNamesAreReservedHandles(t *testing.T) {
	for h, want := range map[bus.Handle][2]bus.Code{ // the result for a user, and with the ops seed
		"direct":         {bus.Invalid, bus.Invalid},
		"reconciler":     {bus.Invalid, bus.Invalid},
		"membership":     {bus.Invalid, bus.Invalid},
		"authcallout-n1": {bus.Invalid, ""},
		"hook-deploy":    {bus.Invalid, ""},
		"doctor-1-in":    {bus.Invalid, ""},
		"directrix":      {},
		"hook":           {},
		"hooks":          {},
		"admin":          {},
	} {
		for i, byOps := range []bool{false, true} {
			if err := bus.CheckReservedHandle(h, byOps); bus.CodeOf(err) != want[i] {
				t.Errorf("%s, with the ops seed %v: %v, want %q", h, byOps, err, want[i])
			}
		}
	}
}

// CheckUserKey agrees with a full decoding and encoding of the point. The test tries
// keys near the field's prime, where some points have two encodings, and random keys.
func TestCheckUserKeyMatchesFullDecoding(t *testing.T) {
	var keys []bus.UserKey
	for low := range 256 {
		for _, next := range []byte{0x00, 0xfe, 0xff} {
			for _, top := range []byte{0x00, 0x7e, 0x7f, 0x80, 0xfe, 0xff} {
				k := bus.UserKey(bytes.Repeat([]byte{0xff}, 32))
				k[0], k[1], k[31] = byte(low), next, top
				keys = append(keys, k)
			}
		}
	}
	random := rand.New(rand.NewPCG(1, 2))
	for range 1000 {
		var k bus.UserKey
		for i := range k {
			k[i] = byte(random.Uint32())
		}
		keys = append(keys, k)
	}
	good := 0
	for _, k := range keys {
		p, err := new(edwards25519.Point).SetBytes(k[:])
		want := err == nil && bytes.Equal(p.Bytes(), k[:]) &&
			new(edwards25519.Point).MultByCofactor(p).Equal(edwards25519.NewIdentityPoint()) == 0
		if got := bus.CheckUserKey(k) == nil; got != want {
			t.Errorf("%s: accepted %t, want %t", k.Hex(), got, want)
		}
		if want {
			good++
		}
	}
	if good < len(keys)/4 || good == len(keys) {
		t.Errorf("%d of %d keys are good: the test compares nothing", good, len(keys))
	}
}

func TestNodesKeyAndHandleAreReserved(t *testing.T) {
	if text := bus.SystemKey().NKey(); text[:39] != "UBUS2NODES2SAY2THIS2AND2NOBODY2ELSE2CAN" ||
		bus.CheckUserKey(bus.SystemKey()) != nil {
		t.Errorf("it is %s", text)
	}
	if bus.CheckReservedHandle(bus.SystemHandle, true) == nil {
		t.Error("a user can have the name of the nodes")
	}
}

func TestUserKeyParsesHexAndNKey(t *testing.T) {
	kp, _ := nkeytest.NewPair(nkeys.PrefixByteUser)
	pub, _ := kp.PublicKey()
	k, err := bus.ParseUserKey(pub)
	if err != nil {
		t.Fatal(err)
	}
	if again, err := bus.ParseUserKey(k.Hex()); err != nil || again != k || again.NKey() != pub {
		t.Errorf("hex spelling: %v, %v", again, err)
	}
	for _, bad := range []string{
		"", "x", strings.ToUpper(k.Hex()), k.Hex()[:62], pub[:55], pub + "A",
		strings.ToLower(pub), "A" + pub[1:], k.Hex() + "\n", " " + k.Hex(),
	} {
		if _, err := bus.ParseUserKey(bad); bus.CodeOf(err) != bus.Invalid {
			t.Errorf("%q: %v, want invalid", bad, err)
		}
	}
}

func TestNamesRejectSubjectMetacharacters(t *testing.T) {
	for _, bad := range []string{
		"", "a.b", "a*", ">", "*", "a b", "a\tb", "a\nb", "a\r", "\x00", "A", "Alice", "ä", "-", "$KV", "a/b", strings.Repeat("a", 33), "a\x1b[31m",
	} {
		if _, err := bus.ParseHandle(bad); bus.CodeOf(err) != bus.Invalid {
			t.Errorf("handle %q is accepted", bad)
		}
		if _, err := bus.ParseRoomID(bad); bus.CodeOf(err) != bus.Invalid {
			t.Errorf("room id %q is accepted", bad)
		}
		if _, err := bus.ParseTopic(bad); bad != "A" && bad != "Alice" && bad != "a.b" && bad != "-" && len(bad) != 33 &&
			bus.CodeOf(err) != bus.Invalid {
			t.Errorf("topic %q is accepted", bad)
		}
		if err := func() error {
			_, err := bus.ParseHandle(bad)
			return err
		}(); err != nil && strings.ContainsAny(err.Error(), "\n\r\x1b\x00") {
			t.Errorf("the error for %q carries its control bytes", bad)
		}
	}
	for _, bad := range []string{"_x", "9lives", "_"} {
		if _, err := bus.ParseHandle(bad); err == nil {
			t.Errorf("handle %q is accepted", bad)
		}
	}
	for _, good := range []string{"a", "alice", "a_b-9", strings.Repeat("a", 32)} {
		if _, err := bus.ParseHandle(good); err != nil {
			t.Errorf("handle %q: %v", good, err)
		}
	}
	for _, good := range []string{"9", "ops", "a-b", strings.Repeat("0", 32)} {
		if _, err := bus.ParseRoomID(good); err != nil {
			t.Errorf("room id %q: %v", good, err)
		}
	}
	for _, bad := range []string{".a", "a.", "a..b", "a.>", "a.*", strings.Repeat("a", 65), strings.Repeat("a.", 16) + "a"} {
		if _, err := bus.ParseTopic(bad); err == nil {
			t.Errorf("topic %q is accepted", bad)
		}
	}
}

func TestUnknownErrorsAreInternal(t *testing.T) {
	if got := bus.CodeOf(errors.New("x")); got != bus.Internal {
		t.Errorf("code = %s", got)
	}
	cause := errors.New("cause")
	e := bus.E(bus.Unavailable, "no quorum: %w", cause)
	if !errors.Is(e, cause) || bus.CodeOf(e.WithHint("x")) != bus.Unavailable {
		t.Error("cause or code is lost")
	}
}

func FuzzParseNeverYieldsASubjectMetacharacter(f *testing.F) {
	f.Add("ops")
	f.Add("a.b")
	f.Add("ä>")
	f.Fuzz(func(t *testing.T, s string) {
		h, err1 := bus.ParseHandle(s)
		r, err2 := bus.ParseRoomID(s)
		if (err1 == nil && strings.ContainsAny(string(h), ".*> \t\r\n$")) ||
			(err2 == nil && strings.ContainsAny(string(r), ".*> \t\r\n$")) {
			t.Errorf("%q passes", s)
		}
		if top, err := bus.ParseTopic(s); err == nil &&
			(strings.ContainsAny(top, "*> \t\r\n$") || strings.Contains(top, "..")) {
			t.Errorf("topic %q passes", s)
		}
		if k, err := bus.ParseUserKey(s); err == nil && (len(k.NKey()) != 56 || strings.ContainsAny(k.NKey(), ".*>")) {
			t.Errorf("key %q passes", s)
		}
	})
}

// The error for a refused name proposes a valid one, and never repeats a secret.
func TestInvalidNamesGetASuggestion(t *testing.T) {
	handle := func(s string) error { _, err := bus.ParseHandle(s); return err }
	room := func(s string) error { _, err := bus.ParseRoomID(s); return err }
	file := func(s string) error { _, err := bus.ParseBlobName(s); return err }
	for _, tt := range []struct {
		parse      func(string) error
		name, want string
	}{
		{handle, "john.doe", "; john-doe would do"},
		{handle, "Jürgen Groß", "; juergen-gross would do"},
		{handle, "", "starts with a letter"},
		{handle, "42", "starts with a letter"},
		{handle, strings.Repeat("x", 40), "; " + strings.Repeat("x", 32) + " would do"},
		{room, "on_call", "; on-call would do"},
		{room, "#ops", "; ops would do"},
		{file, "März/Bericht.pdf", "; März-Bericht.pdf would do"},
		{file, "..", "names a directory"},
		{room, "SUA" + strings.Repeat("SEED", 14), "room id \"[a secret]\" is refused: a room id is 1 to 32 of a-z 0-9 - and starts with a letter or digit"},
		{
			handle, "ubi_0123456789abcdef_" + strings.Repeat("a", 32),
			"handle \"[a secret]\" is refused: a handle is 1 to 32 of a-z 0-9 _ - and starts with a letter",
		},
	} {
		if err := tt.parse(tt.name); err == nil || !strings.HasSuffix(err.Error(), tt.want) {
			t.Errorf("%q: %v, want %q at the end", tt.name, err, tt.want)
		}
	}
}
