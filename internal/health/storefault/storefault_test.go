package storefault

import (
	"errors"
	"testing"
)

func TestMatches(t *testing.T) {
	for message, want := range map[string]bool{
		InUse.Errorf("in other words").Error():              true,
		"the server still uses the damaged files of ROOM_a": false,
		NotWaiting.Errorf("stream %s", InUse).Error():       false,
	} {
		if got := InUse.Matches(errors.New("n1: " + message)); got != want {
			t.Errorf("%q: %v, want %v", message, got, want)
		}
	}
	if InUse.Matches(nil) {
		t.Error("no error matches")
	}
}
