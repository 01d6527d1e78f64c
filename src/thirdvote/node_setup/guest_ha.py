"""Find out whether Proxmox VE's HA manager would try to start a guest on the other node."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping

from thirdvote.errors import UserError
from thirdvote.node_setup.guest_config import Section, parse_sections
from thirdvote.node_setup.guest_needs import NOT_CHECKED, STAYS_DOWN, Finding, Target

_RESOURCE_KEYS = {
    "state",
    "group",
    "comment",
    "max_restart",
    "max_relocate",
    "failback",
    "auto-rebalance",
}
_RULE_KEYS = {"resources", "nodes", "strict", "affinity", "disable", "comment", "order"}


class HaManager:
    """HA's configuration and status, from the files in /etc/pve/ha."""

    def __init__(self, files: Mapping[str, str]) -> None:
        resources = parse_sections(files, "ha/resources.cfg")
        self.resources = {f"{resource.kind}:{resource.name}": resource for resource in resources}
        self._groups = {group.name: group for group in parse_sections(files, "ha/groups.cfg")}
        self._rules: dict[str, list[Section]] = {}
        for rule in parse_sections(files, "ha/rules.cfg"):
            if not rule.is_on("disable"):
                # We cannot tell which guests a rule without a list affects.
                for service in rule.get_list("resources") or self.resources:
                    self._rules.setdefault(service, []).append(rule)
        try:
            status = json.loads(files.get("ha/manager_status") or "{}")
            self._is_disarmed = bool(status.get("disarm"))
            self._node_states = dict(status.get("node_status", {}))
            services = status.get("service_status", {})
            self._states = {service: entry["state"] for service, entry in services.items()}
        except (ValueError, TypeError, KeyError, AttributeError):
            raise UserError(
                "this check does not understand /etc/pve/ha/manager_status",
                "see whether HA works: ha-manager status",
            ) from None

    def get_requested_state(self, service: str) -> str:
        state = self.resources[service].get("state", "started")
        return "started" if state == "enabled" else state

    def find_general_obstacle(self, target: Target) -> str:
        """Return why HA starts no guest at all on the target, or ""."""
        if self._is_disarmed:
            return "HA is disarmed. Run `ha-manager crm-command arm-ha`"
        if self._node_states.get(target.name) == "maintenance":
            command = f"ha-manager crm-command node-maintenance disable {target.name}"
            return f"{target.name} is in maintenance mode. Run `{command}`"
        for unit in ("pve-ha-crm", "pve-ha-lrm"):
            if target.probe.has("inactive", unit) or target.probe.has("failed", unit):
                return f"HA is off on {target.name}. Run `systemctl enable --now {unit}` there"
        return ""

    def check(self, service: str, node: str) -> Iterator[Finding]:
        """Yield what keeps HA from starting the guest on the node."""
        resource = self.resources[service]
        state = self.get_requested_state(service)
        if state == "ignored":
            command = f"ha-manager set {service} --state started"
            yield Finding(STAYS_DOWN, f"HA ignores it. Unless you still need that, run `{command}`")
        elif self._states.get(service) in ("error", "freeze"):
            hint = "See 'If an HA guest stays down' in the manual"
            yield Finding(STAYS_DOWN, f"its HA state is {self._states[service]}. {hint}")
        if state not in ("started", "ignored") or resource.values.keys() - _RESOURCE_KEYS:
            yield Finding(NOT_CHECKED, "this check does not know one of its HA settings")

        group = self._groups.get(resource.get("group"))
        if group and group.is_on("restricted") and not group.lists_node(node):
            yield Finding(STAYS_DOWN, f"the HA group {group.name} lacks {node}. Add it")
        for member, rule in self._find_rules(service):
            is_known = rule.kind in ("node-affinity", "resource-affinity")
            if not is_known or rule.values.keys() - _RULE_KEYS:
                yield Finding(NOT_CHECKED, f"this check does not know the HA rule {rule.name}")
            elif self._forbids(rule, member, node):
                text = f"the HA rule {rule.name} keeps it off {node}. Change or disable the rule"
                yield Finding(STAYS_DOWN, text)

    def _find_rules(self, service: str) -> Iterator[tuple[str, Section]]:
        """Yield the rules that bind a guest, each with the guest that it names.

        Guests that must stay together inherit each other's rules.
        """
        members = [service]
        known_members = {service}
        expanded_rules = set()
        for member in members:  # The list grows while we go through it.
            for rule in self._rules.get(member, []):
                if rule.name in expanded_rules:
                    continue
                expanded_rules.add(rule.name)
                yield member, rule
                if rule.kind == "resource-affinity" and rule.get("affinity") == "positive":
                    members += sorted(set(rule.get_list("resources")) - known_members)
                    known_members.update(members)

    def _forbids(self, rule: Section, member: str, node: str) -> bool:
        is_negative = rule.get("affinity") == "negative"
        if rule.kind == "node-affinity":
            return rule.is_on("strict") and rule.lists_node(node) == is_negative
        # With one node left, guests that must stay apart cannot both run.
        others = [other for other in rule.get_list("resources") if other != member]
        return is_negative and any(
            other in self.resources and self.get_requested_state(other) == "started"
            for other in others
        )
