package monitor

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/records"
)

// measuredPrefix and a tenant's name are the key of a record with its last measurement. Without a name, it is that of
// all other volumes.
const measuredPrefix = "monitor/tenant-usage:"

type measurement struct {
	Format        int       `json:"format"`
	At            time.Time `json:"at"`
	UsedBytes     int64     `json:"used_bytes"`
	RecycledBytes int64     `json:"recycled_bytes"`
}

// decodeMeasurement returns the zero value for a record that is damaged or of a newer version. The next measurement
// replaces it.
func decodeMeasurement(r backend.Record) (m measurement) {
	if len(r.Data) > backend.MaxRecordData || json.Unmarshal(r.Data, &m) != nil || m.Format != usageFormat {
		return measurement{}
	}
	return m
}

// loadTenants describes all tenants, and then the other volumes. Without a tenant, it returns none.
func (m *Monitor) loadTenants(ctx context.Context) ([]Tenant, error) {
	tenants, err := m.Gateway.Tenants(ctx)
	if len(tenants) == 0 {
		return []Tenant{}, err
	}
	return m.describeTenants(ctx, "", append(tenants, backend.Tenant{}))
}

// describeTenants counts the volumes of a directory, which is "" or ends in a slash. A tenant without a name gets those
// that belong to none of the others.
func (m *Monitor) describeTenants(ctx context.Context, directory string, tenants []backend.Tenant) ([]Tenant, error) {
	list, byName := make([]Tenant, len(tenants)), map[string]*Tenant{}
	for i, t := range tenants {
		list[i] = Tenant{Name: t.Name, QuotaBytes: t.Quota.Bytes, MaxVolumes: t.Quota.Volumes, MaxSnapshots: t.Quota.Snapshots, IOPS: t.QoS.IOPS, BPS: t.QoS.BPS, BackupTo: t.BackupTo}
		byName[t.Name] = &list[i]
	}
	owner := func(v backend.VolumeInfo) *Tenant {
		return cmp.Or(byName[backend.TopDirectory(v.Name)], byName[""], new(Tenant))
	}
	volumes, volumesErr := m.withRecycled(ctx, directory)
	snapshots, snapshotsErr := m.Gateway.Snapshots(ctx, directory)
	stored, storedErr := m.Store.Meta.Records(ctx, measuredPrefix+strings.TrimSuffix(directory, "/"))
	for _, v := range volumes {
		owner(v).Volumes++
		owner(v).PromisedBytes = saturatedSum(owner(v).PromisedBytes, v.Size)
	}
	for _, s := range snapshots {
		owner(s).Snapshots++
	}
	for _, r := range stored {
		if t, last := byName[strings.TrimPrefix(r.Key, measuredPrefix)], decodeMeasurement(r); t != nil && last.Format != 0 {
			t.UsedBytes, t.RecycledBytes, t.MeasuredAt = last.UsedBytes, last.RecycledBytes, timeText(last.At)
		}
	}
	return list, cmp.Or(volumesErr, snapshotsErr, storedErr)
}

// withRecycled lists the volumes of a directory, and then the whole recycle bin.
func (m *Monitor) withRecycled(ctx context.Context, directory string) ([]backend.VolumeInfo, error) {
	volumes, err := m.Gateway.Volumes(ctx, directory)
	bin, binErr := m.Gateway.Recycled(ctx)
	return append(volumes, bin...), cmp.Or(err, binErr)
}

// measureTenants stores how much disk space each tenant uses. A tenant with a volume that cannot be measured keeps
// its last figures.
func (m *Monitor) measureTenants(ctx context.Context) error {
	tenants, err := m.Gateway.Tenants(ctx)
	if len(tenants) == 0 {
		return err
	}
	volumes, err := m.withRecycled(ctx, "")
	if err != nil {
		return err
	}
	byTenant := map[string][]backend.VolumeInfo{"": nil}
	for _, t := range tenants {
		byTenant[t.Name] = nil
	}
	for _, v := range volumes {
		name := backend.TopDirectory(v.Name)
		if _, isTenant := byTenant[name]; !isTenant {
			name = ""
		}
		byTenant[name] = append(byTenant[name], v)
	}
	for name, own := range byTenant {
		err = cmp.Or(err, m.measureTenant(ctx, name, own))
	}
	return err
}

func (m *Monitor) measureTenant(ctx context.Context, name string, volumes []backend.VolumeInfo) error {
	sum := measurement{Format: usageFormat, At: time.Now().UTC()}
	for _, v := range volumes {
		bounded, cancel := context.WithTimeout(ctx, loadTimeout)
		used, err := m.Gateway.UsageByID(bounded, v.ID)
		cancel()
		if err != nil && !errors.Is(err, backend.ErrNotFound) { // It may have been purged meanwhile.
			return err
		}
		sum.UsedBytes += used
		if v.State == backend.VolumeRecycled {
			sum.RecycledBytes += used
		}
		backend.ReportProgress(ctx, sum.UsedBytes, 0)
	}
	_, err := records.Update(ctx, m.Store.Meta, measuredPrefix+name, func(backend.Record) ([]byte, error) { return json.Marshal(sum) })
	return err
}

// TenantCollector exports the view "tenants" as metrics.
func (m *Monitor) TenantCollector() prometheus.Collector {
	type gauge struct {
		*prometheus.Desc
		value func(Tenant) int64
	}
	describe := func(name, help string) *prometheus.Desc {
		return prometheus.NewDesc(name, help, []string{"tenant"}, nil)
	}
	always := []gauge{
		{describe("curve_tenant_quota_bytes", "Quota of a tenant, 0 for none."), func(t Tenant) int64 { return t.QuotaBytes }},
		{describe("curve_tenant_promised_bytes", "Sum of the sizes of a tenant's volumes, with its recycle bin."), func(t Tenant) int64 { return t.PromisedBytes }},
		{describe("curve_tenant_volumes", "Volumes of a tenant, with its recycle bin."), func(t Tenant) int64 { return t.Volumes }},
		{describe("curve_tenant_snapshots", "Snapshots of a tenant."), func(t Tenant) int64 { return t.Snapshots }},
	}
	measured := append(always,
		gauge{describe("curve_tenant_used_bytes", "Disk space of a tenant, measured each hour."), func(t Tenant) int64 { return t.UsedBytes }},
		gauge{describe("curve_tenant_recycled_bytes", "The part of a tenant's disk space that is in the recycle bin."), func(t Tenant) int64 { return t.RecycledBytes }})
	return prometheus.CollectorFunc(func(out chan<- prometheus.Metric) {
		m.tenants.start(false) // A scrape must not wait for the metadata.
		for _, t := range m.tenants.peek().value {
			gauges := always
			if t.MeasuredAt != "" {
				gauges = measured
			}
			for _, g := range gauges {
				out <- prometheus.MustNewConstMetric(g.Desc, prometheus.GaugeValue, float64(g.value(t)), t.Name)
			}
		}
	})
}
