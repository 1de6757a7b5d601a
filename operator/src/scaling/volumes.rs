//! Compares the size of a broker's PersistentVolumeClaim with the desired volume size.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use std::collections::BTreeMap;

/// How the size of a PersistentVolumeClaim compares with the desired volume size.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Fit {
    Fits,
    /// The claim requests more than the wanted size. It stays that way, because Kubernetes cannot
    /// shrink a volume.
    Larger,
    /// The claim requests less than the wanted size.
    TooSmall,
    /// Kubernetes has yet to bind or expand the claim.
    Pending(String),
    /// The expansion has permanently failed.
    Failed(String),
}

/// Compares the size of a PersistentVolumeClaim with the desired size `wanted`, in bytes.
pub(super) fn fit(claim: &PersistentVolumeClaim, wanted: u128) -> Fit {
    let storage = |amounts: Option<&BTreeMap<String, Quantity>>| bytes(&amounts?.get("storage")?.0);
    let resources = claim.spec.as_ref().and_then(|spec| spec.resources.as_ref());
    let requested =
        storage(resources.and_then(|resources| resources.requests.as_ref())).unwrap_or_default();
    let status = claim.status.clone().unwrap_or_default();
    if requested > wanted {
        return Fit::Larger;
    }
    if status.phase.as_deref() != Some("Bound") {
        // Kubernetes can expand a claim only once it is bound, so a claim that is too small has to
        // wait.
        return if requested < wanted {
            Fit::Pending("is not bound yet".to_owned())
        } else {
            Fit::Fits
        };
    }
    // The volume's actual capacity may already be enough, even if the claim requested less. This
    // happens with storage that has a minimum size, and with statically provisioned volumes.
    if storage(status.capacity.as_ref()).is_some_and(|capacity| capacity >= wanted) {
        return Fit::Fits;
    }
    if requested < wanted {
        return Fit::TooSmall;
    }
    let said = status
        .conditions
        .iter()
        .flatten()
        .rev()
        .find_map(|condition| condition.message.as_deref());
    let said = said
        .map(|message| format!(": {message}"))
        .unwrap_or_default();
    let mut states = status
        .allocated_resource_statuses
        .iter()
        .flat_map(BTreeMap::values);
    if states.any(|state| state.ends_with("Infeasible") || state.ends_with("Failed")) {
        Fit::Failed(format!("cannot be expanded{said}"))
    } else {
        Fit::Pending(format!("is being expanded{said}"))
    }
}

/// Returns a Kubernetes quantity such as `1.5Gi` in bytes, rounded up as Kubernetes does.
pub(super) fn bytes(quantity: &str) -> Option<u128> {
    let (number, unit) = quantity.split_at(
        quantity
            .find(|c: char| c.is_ascii_alphabetic())
            .unwrap_or(quantity.len()),
    );
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
    let divisor = 10_u128.checked_pow(u32::try_from(fraction.len()).ok()?)?;
    let power = |units: [&str; 6]| {
        (1..)
            .zip(units)
            .find_map(|(power, name)| (name == unit).then_some(power))
    };
    let factor = if let Some(power) = power(["Ki", "Mi", "Gi", "Ti", "Pi", "Ei"]) {
        1024_u128.pow(power)
    } else if let Some(power) = power(["k", "M", "G", "T", "P", "E"]) {
        1000_u128.pow(power)
    } else {
        match unit {
            "" => 1,
            "m" => return Some(digits.div_ceil(divisor.checked_mul(1000)?)),
            _ => 10_u128.checked_pow(unit.strip_prefix(['e', 'E'])?.parse().ok()?)?,
        }
    };
    Some(digits.checked_mul(factor)?.div_ceil(divisor))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn a_quantity_equals_the_form_in_which_kubernetes_stores_it() {
        for (given, stored) in [
            ("1.5Gi", "1536Mi"),
            ("0.1Gi", "107374182400m"),
            ("2G", "2e9"),
            ("1k", "1000"),
        ] {
            assert_eq!(bytes(given).unwrap(), bytes(stored).unwrap(), "{given}");
        }
        assert_eq!(bytes("10Gi"), Some(10 << 30));
        for wrong in ["", "Gi", "-1Gi", "1GB", "1.2.3", "1e99"] {
            assert_eq!(bytes(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn a_claim_fits_once_its_volume_has_the_size() {
        let of = |requested: &str, status: Value| {
            let claim = json!({"spec": {"resources": {"requests": {"storage": requested}}}, "status": status});
            fit(&serde_json::from_value(claim).unwrap(), 20 << 30)
        };
        let bound = |capacity: &str| json!({"phase": "Bound", "capacity": {"storage": capacity}});
        assert_eq!(of("10Gi", bound("10Gi")), Fit::TooSmall);
        assert_eq!(of("30Gi", bound("30Gi")), Fit::Larger);
        assert_eq!(
            [of("20Gi", bound("20Gi")), of("10Gi", bound("1Ti"))],
            [Fit::Fits, Fit::Fits]
        );
        assert!(matches!(
            of("10Gi", json!({"phase": "Pending"})),
            Fit::Pending(_)
        ));
        assert!(matches!(of("20Gi", bound("10Gi")), Fit::Pending(_)));
        let mut failed = bound("10Gi");
        failed["allocatedResourceStatuses"] = json!({"storage": "ControllerResizeInfeasible"});
        failed["conditions"] =
            json!([{"type": "ControllerResizeError", "status": "True", "message": "too big"}]);
        assert_eq!(
            of("20Gi", failed),
            Fit::Failed("cannot be expanded: too big".to_owned())
        );
    }
}
