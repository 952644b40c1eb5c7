package bus

import (
	"testing"
	"time"
)

// Each form of a time that people write means the same moment. Nothing is guessed.
func TestParseTime(t *testing.T) {
	want := time.Date(2027, 1, 5, 18, 0, 0, 0, time.UTC)
	for _, s := range []string{
		"2027-01-05T18:00:00Z", "2027-01-05T18:00Z", "2027-01-05t18:00z", "2027-01-05 18:00Z", "2027-01-05 18:00 UTC", "2027-01-05 18:00:00 UTC",
		"2027-01-05T19:00:00+01:00", "2027-01-05T19:00+01:00", "2027-01-05T19:00:00+0100", " 2027-01-05 19:00:00+01:00 ", "2027-01-05 19:00:00 +0100", "2027-01-05T18:00:00.000Z",
	} {
		if got, err := ParseTime(s); err != nil || !got.Equal(want) {
			t.Errorf("%q is %s, %v", s, got, err)
		}
	}
	for _, s := range []string{"2027-01-05", "20270105"} {
		if got, err := ParseTime(s); err != nil || !got.Equal(want.Add(-18*time.Hour)) {
			t.Errorf("%q is %s, %v", s, got, err)
		}
	}
	for _, s := range []string{
		"", "2027-01-05T18:00", "2027-01-05 18:00:00", "05/01/2027", "05.01.2027", "2027-13-05",
		"2027-02-30", "18:00", "tomorrow", "1767000000",
	} {
		if got, err := ParseTime(s); err == nil {
			t.Errorf("%q is accepted as %s", s, got)
		}
	}
}

func TestParseDuration(t *testing.T) {
	for s, want := range map[string]time.Duration{
		"90m": 90 * time.Minute, "30d": 720 * time.Hour,
		"030d": 720 * time.Hour, "1h30m": 90 * time.Minute, "500ms": time.Second / 2,
	} {
		if got, err := ParseDuration(s); err != nil || got != want {
			t.Errorf("%q is %s, %v", s, got, err)
		}
	}
	for _, s := range []string{"", "0", "0s", "-1h", "d", "0d", "1.5d", "36501d", "5", "1w"} {
		if got, err := ParseDuration(s); err == nil {
			t.Errorf("%q is accepted as %s", s, got)
		}
	}
	for _, s := range []string{"500ms", "1.5s", "0.5s"} {
		if got, err := ParseSeconds(s); err == nil {
			t.Errorf("%q is accepted as %s", s, got)
		}
	}
}
