package backend

import (
	"context"
	"fmt"
	"regexp"
	"strings"

	"github.com/opencurve/curve-nbd/internal/strictjson"
)

// TenantRecords and a tenant's name are the key of its record, which has a Tenant as JSON.
const TenantRecords = "tenant/"

// TenantFormat is the version of that record.
const TenantFormat = 1

// Tenant is a top directory with limits. The MDS enforces them in each transaction.
type Tenant struct {
	Format int    `json:"format"`
	Name   string `json:"-"`
	// Quota has 0 where there is no limit.
	Quota Amounts `json:"quota,omitzero"`
	// The IOPS and the BPS of QoS are given to each volume that has no such limit.
	QoS QoS `json:"qos,omitzero"`
	// BackupTo is the backup target in which the tenant has a repository, or "".
	BackupTo string `json:"backup_to,omitempty"`
	// Removed reserves the name, because the certificates and backups of the former tenant may still exist.
	Removed bool `json:"removed,omitempty"`
}

// Amounts are what a quota counts. They include the recycle bin.
type Amounts struct {
	// Bytes is the sum of the sizes of volumes.
	Bytes     int64 `json:"bytes,omitempty"`
	Volumes   int64 `json:"volumes,omitempty"`
	Snapshots int64 `json:"snapshots,omitempty"`
}

// tenantName has no dot, because that ends the tenant's name in those of its certificates.
var tenantName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9_-]{0,31}$`)

// CheckTenantName returns ErrInvalid if no tenant can have a name.
func CheckTenantName(name string) error {
	if !tenantName.MatchString(name) {
		return fmt.Errorf("%w: tenant name %.40q: use up to 32 letters, digits, dashes and underscores, a letter or digit first", ErrInvalid, name)
	}
	return nil
}

// DecodeTenant returns ErrInvalid for a record that is damaged or of a newer format.
func DecodeTenant(r Record) (t Tenant, err error) {
	if len(r.Data) > MaxRecordData || strictjson.Decode(r.Data, &t) != nil || t.Format != TenantFormat {
		return Tenant{}, fmt.Errorf("%w: record %.80q is damaged, or of a newer version", ErrInvalid, r.Key)
	}
	if min(t.Quota.Bytes, t.Quota.Volumes, t.Quota.Snapshots, t.QoS.IOPS, t.QoS.IOPSBurst, t.QoS.BPS, t.QoS.BPSBurst) < 0 {
		return Tenant{}, fmt.Errorf("%w: a tenant's limits must not be negative; 0 means no limit", ErrInvalid)
	}
	t.Name = strings.TrimPrefix(r.Key, TenantRecords)
	return t, CheckTenantName(t.Name)
}

// TopDirectory returns the first directory in a name, or "" if the name is in none.
func TopDirectory(name string) string {
	top, _, inDirectory := strings.Cut(strings.TrimPrefix(name, "/"), "/")
	if !inDirectory {
		return ""
	}
	return top
}

// TenantOfCertificate returns the tenant that the name of a certificate belongs to: "acme" for "acme" and "acme.ci".
func TenantOfCertificate(name string) string {
	tenant, _, _ := strings.Cut(name, ".")
	return tenant
}

// OverQuota returns an error that is ErrNoSpace, but blames no disk.
func OverQuota(format string, args ...any) error {
	return limitError{fmt.Sprintf(format, args...), ErrNoSpace}
}

// OverRate returns an error that is ErrOverload, but blames no chunkserver.
func OverRate(format string, args ...any) error {
	return limitError{fmt.Sprintf(format, args...), ErrOverload}
}

type limitError struct {
	text     string
	sentinel error
}

func (e limitError) Error() string { return e.text }
func (e limitError) Unwrap() error { return e.sentinel }

// NotOfTenant is the error for any name outside a tenant's directory.
func NotOfTenant(tenant string) error {
	return fmt.Errorf("%w: this certificate reaches only names that begin with %s/", ErrNotFound, tenant)
}

// RemoteCaller is who makes a call to a gateway's API.
type RemoteCaller struct {
	// Role and Name are those of the certificate. Address is an IP address.
	Role, Name, Address string
	// Tenant is the zero value unless the role is "tenant".
	Tenant Tenant
}

type remoteCallerKey struct{}

// Context returns the context of a call by c.
func (c RemoteCaller) Context(ctx context.Context) context.Context {
	return context.WithValue(ctx, remoteCallerKey{}, c)
}

// RemoteCallerOf returns the zero value for a call on the control socket, and for the gateway's own work.
func RemoteCallerOf(ctx context.Context) RemoteCaller {
	c, _ := ctx.Value(remoteCallerKey{}).(RemoteCaller)
	return c
}

// CallingTenant returns the name of the tenant that makes a call, or "".
func CallingTenant(ctx context.Context) string { return RemoteCallerOf(ctx).Tenant.Name }
