package accesscmd

import "testing"

func TestLikelyTyposOfUsername(t *testing.T) {
	for name, want := range map[string]bool{
		"payrol": true, "payrolls": true, "pyaroll": true, "paytoll": true, "ayroll": true, "pay-roll": true,
		"payroll": false, "payroll2": false, "payroll-eu": false, "patrol": false, "p": false,
	} {
		if got := isLikelyTypo(name, "payroll"); got != want {
			t.Errorf("%s is a typo: %t", name, got)
		}
	}
}
