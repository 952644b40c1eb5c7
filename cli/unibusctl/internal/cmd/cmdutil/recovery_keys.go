package cmdutil

import (
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/ops/recovery"
	"unibus.internal/internal/wording"
)

// ChangeKeys calls change, which may add, overwrite or delete keys in dir. It keeps copies of the replaced keys, and
// warns that the recovery file is outdated. Commands change keys through it, or through PreserveKeys, so that no key is
// lost.
func ChangeKeys(a *App, dir string, change func() error) error {
	isChanged, err := PreserveKeys(a, dir, change)
	if isChanged {
		WarnRecoveryOutdated(a)
	}
	return err
}

// ChangeKeysIf calls change through ChangeKeys if mayReplace is set, and directly otherwise. It is for commands that
// replace keys only with --force or --yes.
func ChangeKeysIf(a *App, mayReplace bool, dir string, change func() error) error {
	if !mayReplace {
		return change()
	}
	return ChangeKeys(a, dir, change)
}

// PreserveKeys calls change, keeps a copy of each key in dir that it overwrites or deletes, and tells the operator
// where the copies are. isChanged reports whether any key has changed.
func PreserveKeys(a *App, dir string, change func() error) (isChanged bool, err error) {
	result, err := recovery.Preserve(dir, a.Now(), change)
	if len(result.Kept) > 0 {
		a.Infof("Directory %s contains the previous versions of %s. Delete that directory once you are sure that you no longer need them.",
			result.KeptIn, wording.JoinFirst(result.Kept, 4, len(result.Kept)))
	}
	return result.IsChanged, err
}

// WarnRecoveryOutdated asks the operator to create a new recovery file.
func WarnRecoveryOutdated(a *App) {
	a.Infof("WARNING: your recovery file is outdated now. Create a new one and share it with the other operators: " +
		"unibusctl recovery create --out FILE")
}

// NewIssuer returns an issuer of certificates that uses a's clock and randomness.
func NewIssuer(a *App) pki.Issuer { return pki.Issuer{Now: a.Now(), Rand: a.Rand} }
