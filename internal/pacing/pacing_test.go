package pacing

import "testing"

func TestParseRate(t *testing.T) {
	for _, c := range []struct {
		setting    string
		cpus, want int
	}{{"auto", 2, 100}, {"auto", 64, 800}, {"off", 2, 0}, {"20", 2, 20}, {"10000", 2, 10_000}} {
		if got, err := ParseRate(c.setting, c.cpus); got != c.want || err != nil {
			t.Errorf("%+v: got %d, %v", c, got, err)
		}
	}
	for _, wrong := range []string{"", "on", "0", "19", "10001", "100/s", "100\nX=1"} {
		if _, err := ParseRate(wrong, 2); err == nil {
			t.Errorf("%q is accepted", wrong)
		}
	}
}
