package accesscmd

import (
	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/grantcheck"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
)

// addGrantFields adds lines to f that show a grant as it was given, followed by what it allows.
func addGrantFields(f *cmdutil.FieldList, g bus.GrantInfo) {
	f.Add("Account", string(g.Account)+": "+describeGrant(g))
	*f = append(*f, permissionFields(g.AccountRights)...)
}

// permissionFields returns the lines that tell a person what rights allow.
func permissionFields(rights bus.AccountRights) cmdutil.FieldList {
	d := grantcheck.Describe(rights)
	if rights.IsReadOnly() { // reading a stream takes requests, but listing their subjects here would suggest write access
		d.Publish = "nothing, apart from requests to read streams"
	}
	return cmdutil.FieldList{{"  Publish", d.Publish}, {"  Subscribe", d.Subscribe}, {"  Streams", d.Streams}}
}

// printEffectivePermissions prints what each of a user's account grants allows. The output is for people, so the caller
// must first check that stdout is a terminal.
func printEffectivePermissions(a *cmdutil.App, grants []bus.GrantInfo) error {
	if len(grants) == 0 {
		return nil
	}

	var f cmdutil.FieldList
	for _, g := range grants {
		addGrantFields(&f, g)
	}

	if err := a.PrintText("\n"); err != nil {
		return err
	}
	return a.PrintFields(f)
}

// withEffectivePermissions adds the description of a user's grants to a JSON result.
func withEffectivePermissions(result map[string]any, grants []bus.GrantInfo) map[string]any {
	if len(grants) > 0 {
		result["effective_permissions"] = grantcheck.DescribeByAccount(grants)
	}
	return result
}

// describedGrant is a grant in the JSON result of account show.
type describedGrant struct {
	bus.GrantInfo
	Effective grantcheck.Description `json:"effective_permissions"`
}
