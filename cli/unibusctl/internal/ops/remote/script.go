package remote

import (
	"embed"
	"slices"
	"strings"
)

//go:embed *.sh
var scriptFiles embed.FS

// nodeScript is the script that runs on a node: node.sh and the other scripts in this directory, which only define
// functions. Every call sends it again, so it always matches the version of unibusctl.
var nodeScript = joinScripts()

func joinScripts() string {
	var all strings.Builder
	entries, _ := scriptFiles.ReadDir(".") // embedded files cannot fail to be read
	for _, entry := range entries {
		text, _ := scriptFiles.ReadFile(entry.Name())
		all.Write(text)
	}
	return all.String()
}

// IsReadOnly reports whether the named function of the node script leaves the node unchanged.
func IsReadOnly(function string) bool {
	return slices.Contains([]string{
		"applied_record", "applied_state", "backup_files", "backup_newest", "backup_wait", "contents", "digest", "disk_show", "due",
		"entries", "join_list", "join_state", "machine_facts", "machine_programs", "machine_reach", "machine_time", "probe", "program_marks",
		"report", "server_errors", "server_process", "settings_files", "settings_previous", "settings_unwritable",
		"machine_pacing", "statuses", "store_level", "store_state", "store_usage", "store_verify", "stored", "streams",
		"survivor_disks", "survivor_state", "trial", "violations",
	}, function)
}
