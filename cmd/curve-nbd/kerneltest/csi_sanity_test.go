//go:build !quick

package kerneltest

import (
	"maps"
	"slices"
	"testing"

	"github.com/kubernetes-csi/csi-test/v5/pkg/sanity"
	"github.com/onsi/ginkgo/v2"
	"github.com/onsi/gomega"
)

// testSanity runs csi-sanity. It skips the tests of capabilities that the driver does not have, and logs why.
func testSanity(t *testing.T) {
	drivers := []*driver{startDriver(startGateway(t)), startDriver(startGateway(t, "--mds", startCluster(t).mds))}
	for _, d := range drivers {
		for _, access := range []string{"mount", "block"} {
			c := sanity.NewTestConfig()
			c.Address, c.TargetPath, c.StagingPath = d.endpoint(), d.dir+"/target", d.dir+"/staging"
			c.TestVolumeAccessType, c.TestVolumeSize, c.TestVolumeExpandSize, c.IdempotentCount = access, 32<<20, 64<<20, 2
			c.TestVolumeMutableParameters = map[string]string{"iops": "50000"}
			ginkgo.Describe(access+" "+d.backend[0], func() { t.Cleanup(sanity.GinkgoTest(&c).Finalize) })
		}
	}
	ginkgo.ReportAfterSuite("outcomes", func(r ginkgo.Report) {
		outcomes := map[string]int{}
		for _, spec := range r.SpecReports {
			outcomes[spec.State.String()+" "+spec.Failure.Message]++
		}
		for _, outcome := range slices.Sorted(maps.Keys(outcomes)) {
			t.Logf("checked: %d %s", outcomes[outcome], outcome)
		}
	})
	gomega.RegisterFailHandler(ginkgo.Fail)
	suite, reporter := ginkgo.GinkgoConfiguration()
	suite.RandomSeed, reporter.NoColor = 1, true
	ginkgo.RunSpecs(t, "csi-sanity", suite, reporter)
	for _, d := range drivers {
		d.wantNothingAttached()
	}
}
