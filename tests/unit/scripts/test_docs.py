"""The generators behind `make docs`."""

import re
from dataclasses import replace

from starlette.testclient import TestClient

from bench import measurements
from scripts.docs import metrics, pages, reference
from tests.support.samples.clusters import build_cluster
from tests.support.samples.groups import HEALTHY_GROUP
from tests.support.servers.dashboard import create_dashboard
from thirdvote.core.portable.json_encoding import to_json
from thirdvote.dashboard.web.app import make_app


def test_listed_metrics_match_a_real_scrape(tmp_path):
    dashboard = create_dashboard(tmp_path, build_cluster())
    dashboard.context.live_state.set_status(to_json(replace(metrics.STATUS, group=HEALTHY_GROUP)))

    response = TestClient(make_app(dashboard.context)).get("/metrics")

    scraped = re.findall(
        r"^# TYPE (thirdvote_(?!voter_process)\w+) (\w+)$", response.text, re.MULTILINE
    )
    assert scraped
    assert [(name, kind) for name, kind, _ in metrics.list_metrics()] == scraped


def test_each_marker_has_exactly_one_generator():
    paths = [path for pattern in pages.PAGES for path in pages.ROOT.glob(pattern)]
    text = "".join(path.read_text(encoding="utf-8") for path in paths)
    markers = set(re.findall(r"<!-- make docs: (\S+) -->", text))
    assert markers
    assert markers <= reference.PARTS.keys() ^ measurements.PARTS.keys()
