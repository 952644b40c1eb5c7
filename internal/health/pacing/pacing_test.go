package pacing

import "testing"

func TestParseRate(t *testing.T) {
	for setting, want := range map[string]int{"auto": 10_000, "off": 0, "20": 20, "10000": 10_000} {
		if got, err := ParseRate(setting); got != want || err != nil {
			t.Errorf("%s: got %d, %v, want %d", setting, got, err, want)
		}
	}
	for _, wrong := range []string{"", "on", "0", "19", "10001", "100/s", "100\nX=1"} {
		if _, err := ParseRate(wrong); err == nil {
			t.Errorf("%q is accepted", wrong)
		}
	}
}
