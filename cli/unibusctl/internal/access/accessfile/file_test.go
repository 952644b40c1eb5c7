package accessfile

import (
	"math/rand/v2"
	"reflect"
	"strings"
	"testing"

	"unibus.internal/bus"
)

// An exported file has the same values as the state, whatever characters are in them.
func TestBytesKeepEveryCharacter(t *testing.T) {
	if testing.Short() {
		t.Skip("exhaustive")
	}

	r := rand.New(rand.NewPCG(30, 1))
	parts := []string{
		" ", "  ", "\n", "\r\n", "\r", "\t", "\u00a0", "\u3000", "\u2028", "\u2029", "\u0085", "\ufeff",
		"👩\u200d🔬", "ü", "障害", "{{.value}}", "#", ": ", "- ", "'", "\"", "\\", "|", ">", "%", "x", "null", "~", "2027-06-30", "\x00", "\x1b[2J", "\u202e",
	}
	for range 3000 {
		var text strings.Builder
		for range 1 + r.IntN(8) {
			text.WriteString(parts[r.IntN(len(parts))])
		}
		description := Text(text.String())
		f := File{
			Users: map[bus.Handle]User{"null": {Key: "x"}},
			Rooms: map[bus.RoomID]Room{"0100": {
				Description: &description, Durable: true,
				Hooks: map[bus.HookName]Hook{"yes": {Template: description}},
			}},
		}
		out, err := f.Bytes()
		if err != nil {
			t.Fatal(err)
		}
		if got, err := Parse(strings.NewReader(string(out))); err != nil || !reflect.DeepEqual(got, f) {
			t.Fatalf("%q: %v\n%q\n%s", description, err, got.Rooms["0100"].Hooks["yes"].Template, out)
		}
	}
}
