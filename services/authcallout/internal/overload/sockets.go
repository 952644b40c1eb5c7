package overload

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strconv"
	"strings"
)

// ProcNet is the directory with the kernel's socket statistics. The unit's sandbox hides /proc/net, but not this path.
const ProcNet = "/proc/self/net"

// countOpened returns how many incoming TCP connections the host has had, on any port. A SYN that is dropped or that never
// completes its handshake doesn't count.
func countOpened(procNet fs.FS) (int64, error) {
	text, err := fs.ReadFile(procNet, "snmp")
	if err != nil {
		return 0, err
	}

	// The first "Tcp:" line has the column names, and the second has the values.
	column := -1
	for line := range strings.Lines(string(text)) {
		if !strings.HasPrefix(line, "Tcp:") {
			continue
		}
		fields := strings.Fields(line)
		if column >= 0 && column < len(fields) {
			return strconv.ParseInt(fields[column], 10, 64)
		}
		column = slices.Index(fields, "PassiveOpens")
	}
	return 0, errors.New("the kernel's TCP statistics have no PassiveOpens counter")
}

// listPeers returns the remote addresses of the sockets on a local port, including those that wait to be accepted. It reads
// every socket of the host, so call it only when an overload is likely.
func listPeers(procNet fs.FS, port int) map[string]bool {
	const synReceived = "03" // the state before the handshake is complete
	peers := map[string]bool{}
	suffix := fmt.Appendf(nil, ":%04X", port)

	for _, name := range []string{"tcp", "tcp6"} {
		file, err := procNet.Open(name)
		if err != nil { // IPv6 is disabled
			continue
		}
		for lines := bufio.NewScanner(file); lines.Scan(); {
			// Fields 1 to 3 are the local address, the remote address and the state.
			if fields := bytes.Fields(lines.Bytes()); len(fields) > 3 && bytes.HasSuffix(fields[1], suffix) && string(fields[3]) != synReceived {
				peers[string(fields[2])] = true
			}
		}
		_ = file.Close()
	}
	return peers
}
