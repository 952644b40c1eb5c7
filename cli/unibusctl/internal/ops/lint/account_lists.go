package lint

import (
	"slices"
	"strings"

	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/internal/natsd/sys"
)

// accountList is one of the lists from which the services learn about the application accounts: see [sys.ListKeys].
type accountList struct {
	path string // of its setting
	file string // the generated file that must contain the setting
	text string // empty if the setting is missing
}

// accountList returns the list that the services would use. They prefer a copy in the server's metadata.
func (l *linter) accountList(key string) accountList {
	if l.setting("server_metadata."+sys.AppAccountsKey) != nil {
		path := "server_metadata." + key
		return accountList{path: path, file: nodeconf.NodeConf, text: l.setting(path).string()}
	}
	path := "accounts." + sys.ListsAccount + ".mappings." + key
	return accountList{path: path, file: nodeconf.ListsConf, text: sys.DecodeList(l.setting(path).string())}
}

// accountLists returns all account lists, in the form of a server's metadata.
func (l *linter) accountLists() map[string]string {
	lists := map[string]string{}
	for _, key := range sys.ListKeys() {
		lists[key] = l.accountList(key).text
	}
	return lists
}

// isAccountList reports whether r is a mapping that holds an account list, and so carries no messages.
func (r accountRule) isAccountList() bool {
	source, _, _ := strings.Cut(r.text, " ")
	return r.account == sys.ListsAccount && r.kind == mappingsKind && slices.Contains(sys.ListKeys(), source)
}
