"""Tests the cluster view on three dnodes, of which console.rs kills one before each test."""

from harness import ConsoleTest
from playwright.sync_api import expect


class ClusterTest(ConsoleTest):
    def test_one_dnode_down(self):
        self.log_in("#cluster")
        expect(self.page.get_by_label("Dnodes ready")).to_contain_text("2 of 3")
        expect(self.find_region("Dnodes").get_by_role("heading", level=3)).to_have_text(["Zone a", "Zone b", "Zone c"])
        expect(self.page.get_by_label("Dnode 3")).to_contain_text("offline")
        expect(self.find_region("Alerts")).to_contain_text("unreachable")
        vgroups = self.find_region("Vgroups").get_by_role("row", name="coast")
        expect(vgroups.filter(has_text="leader").filter(has_text="dnode 3 · offline")).to_have_count(3)
        expect(self.page.locator("[aria-busy=true]")).to_have_count(0)
        expect(self.alert).to_have_count(0)
        self.save_screenshots("cluster")

    def test_no_metadata_leader(self):
        self.log_in("#cluster")
        expect(self.page.get_by_label("Dnodes ready")).to_contain_text("1 of 3")
        expect(self.page.get_by_text("The mnodes have no working leader")).to_be_visible()
        expect(self.page.locator("[aria-busy=true]")).to_have_count(0)
        expect(self.alert).to_have_count(0)
        self.save_screenshots("cluster-without-leader")
