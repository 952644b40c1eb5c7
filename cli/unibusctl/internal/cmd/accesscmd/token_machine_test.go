package accesscmd

import (
	"testing"

	"unibus.internal/bus"
)

// Following the hint after a failed grant must not give the machine more access than was requested.
func TestUnfinishedTokenMachineKeepsItsLimits(t *testing.T) {
	responses, err := bus.ParseResponses("1/2m")
	if err != nil {
		t.Fatal(err)
	}
	for flags, rights := range map[string]permissionFlagSet{
		"--read-only --preset read-bucket:carts":        {readOnly: true, presets: []bus.Preset{"read-bucket:carts"}},
		"--allow-responses 1/2m --deny-subscribe 'a.>'": {responses: responses, subscribe: bus.SubjectPatterns{Deny: []string{"a.>"}}},
	} {
		m := machineAccess{username: "ci", accounts: []bus.AppAccount{"shop"}, permissionFlags: rights.commandLine()}
		s := machineSetup{machineAccess: m, disablesKey: true}
		want := "unibusctl user set ci --machine --no-key; unibusctl account grant shop ci " + flags +
			"; then repeat the command without the permission flags"
		if got := string(s.finishTokenMachineHint()); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
