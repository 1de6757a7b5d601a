"""Installs large tools when a test first needs them, so that the other tests download none."""

from __future__ import annotations

import subprocess
from pathlib import Path

SCRIPTS = Path(__file__).resolve().parents[3] / "scripts"


def php() -> list[str]:
    """Return the command for PHP, with Symfony Messenger on its include path."""
    program = _install("conda-tool.sh", "php", "php", "8.5.9", "PUBSUB_PHP")
    return [program, "-d", f"include_path={_install('symfony.sh')}", "-d", "display_errors=stderr"]


def tofu() -> str:
    return _install("conda-tool.sh", "tofu", "opentofu", "1.11.5", "PUBSUB_TOFU")


def aws_provider() -> Path:
    """Return the directory that holds Terraform's AWS provider."""
    name = "terraform-provider-aws"
    plugins = Path(_install("conda-tool.sh", name, name, "6.46.0", "PUBSUB_TOFU_PLUGINS", "plugins"))
    return next(plugins.rglob(f"{name}*")).parent


def _install(script: str, *arguments: str) -> str:
    return subprocess.check_output([SCRIPTS / script, *arguments], text=True).strip()
