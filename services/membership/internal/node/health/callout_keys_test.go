package health

import (
	"testing"
	"time"
)

// The callout keys are blamed only while test logins get no answer and the auth service reports the keys as wrong.
func TestCalloutKeysNeedTwoObservations(t *testing.T) {
	now := time.Unix(1_800_000_000, 0)
	c := New(Config{Node: "n1", Now: func() time.Time { return now }})
	report := func() { c.NoteWrongKeys("n1") }
	waitAMinute := func() { now = now.Add(time.Minute) }

	for _, step := range []struct {
		name                 string
		do                   func()
		wantFault, wantDoubt bool
	}{
		{"a login times out under overload", c.recordUnansweredLogin, false, false},
		{"the auth service reports wrong keys", report, false, true},
		{"the next login is answered", c.recordAnsweredLogin, false, false},
		{"a later login times out under overload", c.recordUnansweredLogin, false, false},
		{"another report", report, false, true},
		{"the next login times out", c.recordUnansweredLogin, true, true},
		{"the reports end", waitAMinute, true, true},
		{"a login times out long after the last report", c.recordUnansweredLogin, false, false},
		{"a third report", report, false, true},
		{"the login after it times out", c.recordUnansweredLogin, true, true},
		{"the keys are corrected", c.recordAnsweredLogin, false, false},
	} {
		step.do()
		if hasFault := c.calloutKeysFault != ""; hasFault != step.wantFault || c.areKeysInDoubt() != step.wantDoubt {
			t.Errorf("%s: the keys are blamed: %t, in doubt: %t", step.name, hasFault, c.areKeysInDoubt())
		}
	}
}
