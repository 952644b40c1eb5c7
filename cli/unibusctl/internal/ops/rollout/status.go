package rollout

import (
	"context"
	"slices"
	"time"

	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/term"
)

// DiskCertificates lists the certificates on the disks of the nodes. If dir is
// not empty, it compares them with the PKI directory; if live is set, also with
// the nodes' ports. A node that does not answer gets a row with the error.
func DiskCertificates(ctx context.Context, inv *inventory.Inventory, hosts []*remote.Host, dir pki.Dir, live bool, now time.Time) []pki.CertStatus {
	lists, _ := nodes.MapConcurrently(hosts, func(h *remote.Host) ([]pki.CertStatus, error) {
		s, err := readDiskCerts(ctx, h)
		if err != nil {
			return []pki.CertStatus{errorRow(h.Name, err)}, nil
		}
		if live {
			if ports, err := remote.ProbePorts(ctx, inv, h.Node, h.Access()); err == nil { // if it fails, the rows of the ports show the error
				s.SetServedCerts(ports)
			}
		}
		return s.CertStatuses(dir, now), nil
	})
	return slices.Concat(lists...)
}

// PortCertificates reads the certificates of all ports concurrently. timeout limits each port; 0 means 5 s. If dir is not
// empty, the certificates are compared with that PKI directory. A port that does not respond gets a row with the error.
func PortCertificates(ctx context.Context, ports []remote.Port, dir pki.Dir, timeout time.Duration, now time.Time) []pki.CertStatus {
	rows, _ := nodes.MapConcurrently(ports, func(port remote.Port) (pki.CertStatus, error) {
		port.Timeout = timeout
		shown, err := port.Probe(ctx)
		if err != nil {
			return errorRow(port.Address, err), nil
		}
		row := pki.PortCertStatus(shown, now)
		if dir != "" {
			row.Compare(dir, shown.Cert, now)
		}
		return row, nil
	})
	return rows
}

func errorRow(source string, err error) pki.CertStatus {
	return pki.CertStatus{Source: source, Role: "unknown", Severity: term.Unknown, Note: err.Error()}
}
