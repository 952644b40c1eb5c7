package remote

import (
	"embed"
	"strings"
)

//go:embed *.sh
var scriptFiles embed.FS

// nodeScript is what runs on a node: node.sh, and the scripts beside it, which only define functions. Every call sends it again,
// so its version is always that of unibusctl.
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
